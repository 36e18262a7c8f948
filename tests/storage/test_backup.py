"""Files of backups, and where they can be: on a disk, and at an S3 server."""

import json
import os
from pathlib import Path
from zipfile import ZipFile

import pytest

from paxos_ray import InvalidArgument, Position, StorageError
from paxos_ray.storage.backups.backup_file import Backup, BackupFile, save
from paxos_ray.storage.locations import new_backup_url, reading, url_of, writing

STATE = [b"one" * 1000, memoryview(b"two"), os.urandom(5000)]


def written(url: str) -> Backup:
    with writing(url) as path:
        return save(path, url, ("shop", "abc", Position(2, 7)), STATE, lambda text: text)


def state_at(url: str) -> bytes:
    with reading(url) as path, BackupFile(path, url) as file:
        return b"".join(file.content())


def test_a_backup_is_read_as_it_was_written(tmp_path: Path) -> None:
    url = str(tmp_path / "new" / "shöp.backup")
    made = written(url)
    assert (made.island, made.position, made.size) == ("shop", (2, 7), os.path.getsize(url))
    with BackupFile(Path(url), url) as file:
        assert (file.backup, file.republic) == (made, "abc")
    assert state_at(url) == state_at(url_of(Path(url).as_uri())) == b"".join(STATE)
    assert os.listdir(tmp_path / "new") == ["shöp.backup"]
    assert os.stat(url).st_mode & 0o077 == 0, "only its owner may read the state"


def test_an_earlier_backup_stays_until_the_new_one_is_whole(tmp_path: Path) -> None:
    url = str(tmp_path / "shop.backup")
    written(url)

    def stopped() -> None:
        with writing(url) as path:
            path.write_bytes(b"half")
            raise KeyError

    with pytest.raises(KeyError):
        stopped()
    assert state_at(url) == b"".join(STATE)
    assert os.listdir(tmp_path) == ["shop.backup"]


def test_in_a_folder_a_backup_gets_a_name(tmp_path: Path) -> None:
    for folder in (str(tmp_path), f"{tmp_path}/new/", "s3://bucket/folder/"):
        name = new_backup_url(url_of(folder), "a/b")
        assert name.startswith(folder.rstrip("/") + "/a%2Fb-2") and name.endswith("Z.backup")
    assert new_backup_url(url_of("s3://bucket/file"), "shop") == "s3://bucket/file"
    for wrong in (None, "", 3, b"shop"):
        with pytest.raises(InvalidArgument, match="path or a URL"):
            url_of(wrong)


def test_a_file_is_no_folder_for_backups(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with (
        pytest.raises(StorageError, match="file is not a directory"),
        writing(f"{tmp_path}/file/x"),
    ):
        raise AssertionError("there is no place for it")


@pytest.mark.parametrize("harm", ["flipped", "cut", "another", "missing", "later"])
def test_a_backup_that_cannot_be_read_is_named(tmp_path: Path, harm: str) -> None:
    url = str(tmp_path / "shop.backup")
    written(url)
    content = bytearray(Path(url).read_bytes())
    why = "damaged"
    if harm == "flipped":
        content[len(content) // 2] ^= 1
    elif harm == "cut":
        del content[-100:]
        why = "not a backup, or it is truncated"
    Path(url).write_bytes(content)
    if harm == "another":
        with ZipFile(url, "w") as file:
            file.writestr("notes.txt", "nothing")
    elif harm == "missing":
        os.unlink(url)
        why = "No such file"
    elif harm == "later":
        with ZipFile(url, "w") as file:
            file.writestr("backup.json", json.dumps({"format": 4}))
            file.writestr("proof", b"")
        why = "has format 4, and this release reads formats up to 3"
    with pytest.raises(StorageError, match=why) as caught:
        state_at(url)
    assert str(caught.value).startswith(url)


# -- an S3 server ----------------------------------------------------------------------------


@pytest.mark.slow
def test_a_backup_can_be_at_an_s3_server(bucket: str) -> None:
    url = f"{bucket}/shop.backup"
    assert written(url).url == url
    assert state_at(url) == b"".join(STATE)
    with pytest.raises(StorageError, match=r"s3://islands/other: the file cannot be used: "):
        state_at(f"{bucket}/other")
    with pytest.raises(StorageError, match="s3://nowhere/shop: the file cannot be used: "):
        written("s3://nowhere/shop")
    with pytest.raises(StorageError, match=r"xyz://shop: the file cannot be used: .*xyz"):
        written("xyz://shop")
