"""Stored islands are listed, checked and deleted. The files are real, the nodes are not."""

import os
import pickle
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, Position, RecoveryRefused, StorageError, UnknownIsland
from paxos_ray.island import stored_islands
from paxos_ray.storage.database import connect
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.pairing import state_path
from paxos_ray.storage.tables import with_checksum
from paxos_ray.wire.large_values import digest_of
from paxos_ray.wire.reports import Node
from tests.support.damage import flip
from tests.support.files import store

NODES = [Node(each, f"10.0.0.{each}", "", 2.0) for each in "12"]


class Done:
    """A task that has run."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def result(self, timeout_s: float | None = None) -> Any:
        return self.value


@pytest.fixture
def running(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Two nodes that share a disk. Yields the list of the islands that run there."""
    islands: list[str] = []

    def start(function: Callable[..., Any], *arguments: Any, **_: Any) -> Done:
        return Done(function(*arguments))

    def on_nodes(function: Callable[..., Any], *arguments: Any, **_) -> dict[Node, Any]:
        return {node: function(*arguments) for node in NODES}

    monkeypatch.setattr(stored_islands, "start", start)
    monkeypatch.setattr(stored_islands, "run_on_nodes", on_nodes)
    monkeypatch.setattr(stored_islands, "living_nodes", lambda: NODES)
    monkeypatch.setattr(stored_islands, "islands", lambda: list(islands))
    monkeypatch.setattr(stored_islands, "names", lambda name: ["citizen/a"] * (name in islands))
    monkeypatch.setattr(stored_islands, "marker", lambda name: nullcontext())
    monkeypatch.setattr(stored_islands, "ENDING_S", 0.0)
    monkeypatch.setattr(stored_islands, "call_ray", lambda *_: None)
    monkeypatch.setattr(stored_islands, "await_names_released", lambda *_: None)
    return islands


def test_islands_are_listed_with_their_files(running: list[str], tmp_path: Path) -> None:
    for id in "abc":
        store(tmp_path, "my shop.", id)
    path = store(tmp_path, "bank", "a", "a", entries=7)
    (tmp_path / "notes").mkdir()
    bank, shop = paxos_ray.stored_islands(tmp_path)
    assert (bank.name, shop.name) == ("bank", "my shop.")
    assert (shop.problem, shop.missing, shop.running) == (None, (), False)
    assert [(file.citizen, file.seat) for file in shop.files] == [
        ("a", "leader"),
        ("b", "majority"),
        ("c", "minority"),
    ]
    (file,) = bank.files
    assert (file.path, file.size) == (str(path), path.stat().st_size)
    assert (file.top, file.checkpoint, file.problem) == (Position(3, 7), None, None)
    assert file.address == f"10.0.0.{file.node_id}"
    assert bank.size == file.size
    assert paxos_ray.stored_islands(str(tmp_path), "bank") == [bank]
    assert paxos_ray.stored_islands(tmp_path, "none") == []
    assert paxos_ray.stored_islands(tmp_path / "none") == []


def test_the_missing_voters_are_named(running: list[str], tmp_path: Path) -> None:
    store(tmp_path, "shop", "b")
    (shop,) = paxos_ray.stored_islands(tmp_path)
    assert shop.missing == ("a", "c")
    assert shop.problem is not None
    assert "missing: a (node of a), c (node of c)" in shop.problem


def test_a_state_file_without_its_citizen_is_listed_and_erased(
    running: list[str], tmp_path: Path
) -> None:
    path = store(tmp_path, "shop", "a")
    path.replace(state_path(path))
    (shop,) = paxos_ray.stored_islands(tmp_path)
    (file,) = shop.files
    assert (file.citizen, file.size) == ("a", state_path(path).stat().st_size)
    assert file.problem == "it is missing, and its state file is of no use without it"
    assert "no file can be used" in str(shop.problem), "it must not start empty"
    running.append("shop")
    assert paxos_ray.stored_islands(tmp_path)[0].size == file.size
    running.clear()
    paxos_ray.erase("shop", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_files_of_a_running_island_are_not_opened(
    running: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A citizen that starts at that moment could not open its own file."""
    store(tmp_path, "shop", "a")
    running.append("shop")
    monkeypatch.setattr(CitizenFile, "__init__", lambda *_: pytest.fail("it was opened"))
    for check in (False, True):
        (shop,) = paxos_ray.stored_islands(tmp_path, check=check)
        assert (shop.running, shop.problem) == (True, None)
        assert (shop.files[0].citizen, shop.files[0].seat, shop.files[0].top) == ("a", None, None)
    with pytest.raises(StorageError, match="'shop' is running: shut it down first"):
        paxos_ray.stored_islands(tmp_path, "shop", check=True)
    with pytest.raises(StorageError, match="'shop' is running: shut it down first"):
        paxos_ray.erase("shop", tmp_path)
    assert list((tmp_path / "shop").iterdir())


def cut(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[8192:12288] = b"\xff" * 4096
    path.write_bytes(content)


def lose_an_entry(path: Path) -> None:
    with connect(path) as base:
        base.execute("DELETE FROM entry WHERE place = 3")
    base.close()


def lose_the_log(path: Path) -> None:
    with connect(path) as base:
        base.execute("INSERT INTO checkpoint VALUES (?, ?, ?, ?, ?)", with_checksum((1, 9, 7, 0)))
    base.close()


@pytest.mark.parametrize(
    ("damage", "says"),
    [
        (cut, ""),
        (lambda path: os.truncate(path, path.stat().st_size // 2), ""),
        (lose_an_entry, "entries are missing between 3/1 and 3/3"),
        (lose_the_log, "the log does not continue the checkpoint at 9/7"),
        (lambda path: path.write_bytes(b"no database" * 1000), "not a database"),
    ],
)
def test_a_damaged_file_is_found(
    running: list[str], tmp_path: Path, damage: Callable[[Path], None], says: str
) -> None:
    paths = [store(tmp_path, "shop", id) for id in "abc"]
    (shop,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert [file.problem for file in shop.files] == [None] * 3
    damage(paths[0])
    (shop,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert [file.problem is None for file in shop.files] == [False, True, True]
    assert says in str(shop.files[0].problem)
    assert (shop.missing, shop.problem) == (("a",), None), "a majority is left"
    damage(paths[1])
    (shop,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert (shop.missing, shop.problem is None) == (("a", "b"), False)


def store_value(citizen: Path) -> Path:
    """Give the citizen with this file a large value. Returns the value's file."""
    path = citizen.with_suffix(".values") / digest_of([b"weights"])
    path.parent.mkdir()
    path.write_bytes(b"weights")
    return path


def test_a_damaged_large_value_is_found(running: list[str], tmp_path: Path) -> None:
    copies = [store_value(store(tmp_path, "shop", id)) for id in "abc"]
    flip(copies[0])
    (shop,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert [file.problem is None for file in shop.files] == [False, True, True]
    assert f"{copies[0]} is damaged: the island repairs it" in str(shop.files[0].problem)
    for copy in copies[1:]:
        os.truncate(copy, 3)
    (shop,) = paxos_ray.stored_islands(tmp_path, check=True)
    assert all("no citizen here has an intact copy" in str(file.problem) for file in shop.files)
    assert (shop.missing, shop.problem) == ((), None), "it can start"


def test_large_values_without_their_citizen_are_deleted(running: list[str], tmp_path: Path) -> None:
    path = store(tmp_path, "shop", "a")
    store_value(path)
    path.unlink()
    paxos_ray.erase("shop", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_a_backup_among_the_files_keeps_its_large_values(
    running: list[str], tmp_path: Path
) -> None:
    store_value(store(tmp_path, "shop", "a"))
    (tmp_path / "shop" / "monday.backup").touch()
    (tmp_path / "shop" / "monday.backup.values").mkdir()
    paxos_ray.erase("shop", tmp_path)
    assert sorted(os.listdir(tmp_path / "shop")) == ["monday.backup", "monday.backup.values"]


def test_an_island_is_deleted_whole_and_no_other(running: list[str], tmp_path: Path) -> None:
    for island in ("shop", "bank"):
        for id in "ab":
            store(tmp_path, island, id)
    (tmp_path / "shop" / "notes").touch()
    erased = paxos_ray.erase("shop", tmp_path)
    assert (len(erased.files), erased.missing) == (2, ("c",))
    assert [path.name for path in (tmp_path / "shop").iterdir()] == ["notes"]
    assert [island.name for island in paxos_ray.stored_islands(tmp_path)] == ["bank"]
    with pytest.raises(UnknownIsland, match="known: bank"):
        paxos_ray.erase("shop", tmp_path)
    paxos_ray.erase("bank", tmp_path)
    assert not (tmp_path / "bank").exists()


def test_a_file_in_use_is_not_deleted(
    running: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [store(tmp_path, "shop", id) for id in "ab"]
    used = CitizenFile(paths[1])
    with pytest.raises(StorageError, match="another process uses it"):
        paxos_ray.erase("shop", tmp_path)
    used.close()

    def marker(name: str) -> None:
        raise RecoveryRefused("it is being recovered")

    monkeypatch.setattr(stored_islands, "marker", marker)
    with pytest.raises(StorageError, match="'shop' is being started"):
        paxos_ray.erase("shop", tmp_path)
    assert all(path.exists() for path in paths)


def test_wrong_arguments(running: list[str], tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for storage in (None, 7, b"bytes"):
        with pytest.raises(InvalidArgument, match="storage must be a directory"):
            paxos_ray.stored_islands(storage)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="storage must be a directory"):
            paxos_ray.erase("shop", storage)  # type: ignore[arg-type]
    for name in ("", "a/b", 7):
        with pytest.raises(InvalidArgument, match="name of an island"):
            paxos_ray.stored_islands(tmp_path, name)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="name of an island"):
            paxos_ray.erase(name, tmp_path)  # type: ignore[arg-type]


def test_an_error_is_the_same_in_another_process() -> None:
    """Its `errno` is None, unlike that of an `OSError` with two arguments."""
    error = pickle.loads(pickle.dumps(StorageError("/data", "it is full")))
    fields = (str(error), error.path, error.why, error.errno)
    assert fields == ("/data: it is full", "/data", "it is full", None)
