"""Where an island may keep its files, and how the API and the commands read those places."""

import os
import warnings
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, NotStored, StorageError
from paxos_ray.island import checks
from paxos_ray.island.archives.options import archive_of
from paxos_ray.island.names import directory_of
from paxos_ray.storage.inventory import NodeDirectory
from paxos_ray.storage.locations import new_backup_url
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Settings
from tests.recording import stories
from tests.released.commands import ran
from tests.support.soon import SOON_S

SESSION = "ray/session_2026-01-31_15-00-00_123456_77"


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home directory, next to the working directory."""
    for each in ("home", "work"):
        (tmp_path / each).mkdir()
    (tmp_path / "home" / "ray_bootstrap_config.yaml").write_text("{}")  # see tests.support.home
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


@pytest.mark.parametrize("option", ["storage", "record"])
def test_directories_on_nodes_are_paths(option: str, home: Path) -> None:
    assert directory_of("~/islands/", "shop", option) == str(home / "islands/shop")
    for url in ("s3://bucket/islands", Path("s3://bucket/islands")):
        with pytest.raises(InvalidArgument, match=f"{option} must be a path on a disk"):
            paxos_ray.launch("shop", **{option: url})  # type: ignore[arg-type]
    assert not os.listdir()


@pytest.mark.parametrize("storage", ["~/islands", "file:///islands"])
def test_islands_in_a_directory_with_the_literal_name_are_not_replaced(
    storage: str, home: Path
) -> None:
    literal = Path(storage).absolute()
    (literal / "shop").mkdir(parents=True)
    (literal / "shop/founder-0cd60229ac45.citizen").touch()
    for start in (paxos_ray.launch, paxos_ray.recover):
        with pytest.raises(StorageError, match=f"pass '{literal}' as storage"):
            start("shop", storage=storage)
    with pytest.raises(StorageError, match="an earlier release"):
        paxos_ray.erase("shop", storage)
    assert directory_of(literal, "shop", "storage") == str(literal / "shop")


@pytest.mark.parametrize("below", ["runtime_resources/working_dir_files/_ray_pkg_1", "artifacts/a"])
def test_nothing_is_kept_in_temporary_directories_of_ray(
    below: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = tmp_path / SESSION / below
    copy.mkdir(parents=True)
    (tmp_path / "link").symlink_to(copy)
    monkeypatch.chdir(copy)
    for place in ("islands", ".", str(tmp_path / "link")):
        for option in ("storage", "archive"):
            with pytest.raises(InvalidArgument, match="pass an absolute path"):
                paxos_ray.launch("shop", **{option: place})  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="pass an absolute path"):
            new_backup_url(os.path.abspath(place), "shop")
    assert directory_of(tmp_path / "session_1/artifacts", "shop", "storage")


def outcome(*mounts: str, shared: bool = False) -> str:
    """The error or the warnings for nodes with these filesystems, each given as "type source"."""
    places = {
        Node(f"n{number}", f"10.0.0.{number}", "", 1.0): NodeDirectory(kind, source, ())
        for number, (kind, source) in enumerate(map(str.split, mounts))
    }
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        try:
            checks.check_storage_directories(places, Settings(storage="/data/shop"), shared)
        except StorageError as error:
            return f"refused: {error.why}"
    return "; ".join(f"{each.category.__name__}: {each.message}" for each in warned)


def test_nodes_are_counted_by_the_source_of_their_filesystem() -> None:
    disk, one, other = "ext4 /dev/sda", "nfs4 a:/data", "nfs4 b:/data"
    assert outcome(disk, disk, disk) == outcome(one, disk, disk) == outcome(one, other, disk) == ""
    assert outcome(one, one, other).startswith("refused: 2 of 3 nodes share")
    assert outcome(one, one, disk, disk, disk).startswith("SharedDisk: /data/shop: 2 of 5 nodes")
    assert outcome(one, one, one, shared=True) == ""


@pytest.mark.parametrize("kind", ["nfs", "fuse", "fuse.gcsfuse", "fuse.glusterfs"])
def test_filesystems_that_nodes_share(kind: str) -> None:
    assert outcome(*[f"{kind} server"] * 3).startswith("refused: all nodes share")


@pytest.mark.parametrize("kind", ["overlay", "fuse.fuse-overlayfs"])
def test_files_that_disappear_with_a_container(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    warned = outcome("ext4 /dev/sda", f"{kind} overlay", f"{kind} overlay")
    assert warned.startswith("NotStored: the files will be deleted with their container")
    assert "10.0.0.1, 10.0.0.2" in warned
    mounts = tmp_path / "self" / "mounts"
    mounts.parent.mkdir()
    mounts.write_text(f"overlay / {kind} rw 0 0\n/dev/sda /a\\040volume ext4 rw 0 0\n")
    monkeypatch.setattr("paxos_ray.system.PROC", tmp_path)
    monkeypatch.setattr("paxos_ray.system.LINUX", True)
    assert archive_of("/a volume/archive/") == "/a volume/archive"
    with pytest.warns(NotStored, match="container"):
        archive_of("/a volume of mine")


def test_commands_read_paths_as_the_api_does(home: Path) -> None:
    stories.record(home / "records", "found a")
    assert ran("replay", "~/records")[0] == ran("replay", (home / "records").as_uri())[0] == 0
    assert ran("replay", "s3://bucket/records")[0] == 2
    assert not os.listdir()


@pytest.mark.slow
def test_large_values_are_restored_through_a_link(name: str, tmp_path: Path) -> None:
    island, value = paxos_ray.launch(name), os.urandom(2 << 20)
    island.large_map("models").put("a", value)
    island.backup(tmp_path / "monday.backup")
    island.shutdown()
    (tmp_path / "latest.backup").symlink_to("monday.backup")
    restored = paxos_ray.restore(name, tmp_path / "latest.backup", timeout_s=SOON_S)
    assert restored.large_map("models").get("a") == value
