"""How paths are read, and how files and directories are written."""

import errno
import os
import resource
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from paxos_ray import CannotRecord, InvalidArgument, StorageError
from paxos_ray.core.position import Position
from paxos_ray.simulation import RecordFile
from paxos_ray.storage.backups.backup_file import save
from paxos_ray.storage.locations import (
    make_directory,
    new_backup_url,
    read_bytes,
    reading,
    source_of,
    write_bytes,
    writing,
)
from paxos_ray.storage.paths import is_same, local_path, url_of


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The inodes that are synced, in order."""
    inodes: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda file: inodes.append(os.fstat(file).st_ino))
    return inodes


def test_each_new_directory_is_synced_in_its_parent(tmp_path: Path, synced: list[int]) -> None:
    make_directory(tmp_path / "a/b")
    make_directory(tmp_path / "a/b")
    make_directory(tmp_path / "c/d", sync=False)
    assert synced == [tmp_path.stat().st_ino, (tmp_path / "a").stat().st_ino]
    assert (tmp_path / "c/d").is_dir()


def test_a_file_is_synced_with_its_new_directory(tmp_path: Path, synced: list[int]) -> None:
    file = tmp_path / "a/file"
    write_bytes(str(file), b"content")
    assert synced == [each.stat().st_ino for each in (tmp_path, file, file.parent)]


class Custom:
    """A path that is no `Path`."""

    def __fspath__(self) -> str:
        return "~/a b"


@pytest.mark.parametrize(
    "given",
    [
        *("~/a b", "~/a b/", Path("~/a b"), Custom(), "a b", "./a b//", "{home}/a b"),
        *("file://{home}/a%20b", "file://localhost{home}/a b", "file:{home}/a b"),
    ],
    ids=lambda given: type(given).__name__ if isinstance(given, Custom) else str(given),
)
def test_spellings_of_one_path(
    given: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    given = given.format(home=tmp_path) if isinstance(given, str) else given
    assert local_path(given).absolute() == tmp_path / "a b"
    assert url_of(given).rstrip("/") == source_of(given) == str(tmp_path / "a b")


@pytest.mark.parametrize("given", ["./~/a", "./file:/a", "./s3:/a"])
def test_a_path_means_the_same_when_it_is_read_again(given: str) -> None:
    assert local_path(local_path(given)) == Path(given).absolute()


@pytest.mark.parametrize(
    "given",
    [
        *(None, 3, b"a", "", "a\0b", "~no such user/a", Path("s3://bucket/a")),
        *("file://data/a", "file://~/a", "file:///a#b", "file:///a?b", "file://", "file:///%00"),
    ],
    ids=ascii,
)
def test_what_is_no_path(given: object) -> None:
    for read in (local_path, url_of):
        with pytest.raises(InvalidArgument, match=r"^the place "):
            read(given, "the place")


def test_links_to_backups_are_followed(tmp_path: Path) -> None:
    target, link = tmp_path / "monday.backup", tmp_path / "latest.backup"
    link.symlink_to(target.name)
    write_bytes(new_backup_url(str(link), "shop"), b"state")
    assert link.is_symlink() and target.read_bytes() == b"state"
    assert source_of(link) == source_of(f"{target}/") == str(target)
    assert is_same(str(link), f"{target}/") and not is_same(str(link), str(tmp_path))
    (tmp_path / "latest.backup.values").mkdir()
    assert source_of(link) == str(link), "the only large values are beside the link"
    (tmp_path / "monday.backup.values").mkdir()
    assert source_of(link) == str(target)


@pytest.mark.parametrize("given", ["pipe", "link", "loop"])
def test_only_regular_files_are_read_and_replaced(given: str, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link").symlink_to("pipe")
    (tmp_path / "loop").symlink_to("loop")
    for use in (
        source_of,
        lambda url: new_backup_url(url, "shop"),
        lambda url: next(read_bytes([url])),
    ):
        with pytest.raises(StorageError, match=rf"{given}: .*(not a regular file|symbolic links)"):
            use(str(tmp_path / given))


@contextmanager
def little_room() -> Iterator[None]:
    """No file can grow beyond a megabyte."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def back_up(url: str) -> None:
    with writing(url) as path:
        save(path, url, ("shop", "abc", Position(2, 7)), [os.urandom(2 << 20)], lambda text: text)


def test_a_full_disk_is_named(tmp_path: Path) -> None:
    url = str(tmp_path / "shop.backup")
    write_bytes(url, b"earlier")
    for write in (back_up, lambda url: write_bytes(url, bytes(2 << 20))):
        with pytest.raises(StorageError, match="cannot be written") as raised, little_room():
            write(url)
        assert (raised.value.path, raised.value.errno) == (url, errno.EFBIG)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"earlier"]
    record = RecordFile(tmp_path / "a.jsonl")
    with pytest.raises(CannotRecord, match=r"a\.jsonl"), little_room():
        record.append(bytes(2 << 20))


def test_a_full_temporary_directory_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    url = f"memory://{tmp_path.name}/shop.backup"
    back_up(url)
    for use in (back_up, lambda url: reading(url).__enter__()):
        with pytest.raises(StorageError, match=f"{tmp_path}/.*TMPDIR"), little_room():
            use(url)
    assert not os.listdir(tmp_path)
