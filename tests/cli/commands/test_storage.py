"""`paxos-ray storage`, and what `launch`, `status` and `shutdown` say of stored islands."""

import json
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Position, StoredFile, StoredIsland
from paxos_ray.cli import cluster
from paxos_ray.cli.commands import islands, storage

A = StoredFile(
    *("/data/shop/a-1.citizen", 57_344, "n1", "10.0.0.1", "a", "leader"),
    *(Position(7, 3), Position(7, 1), None),
)
B = StoredFile("/data/shop/b-1.citizen", 9, "n2", "10.0.0.2", "b", None, None, None, "it is [cut]")
INTACT = StoredIsland("shop", False, (A,), (), None)
DAMAGED = StoredIsland("shop", False, (A, B), ("b", "c"), "too few voters")
RUNNING = StoredIsland("shop", True, (A,), (), None)


@pytest.fixture
def stored_islands(monkeypatch: pytest.MonkeyPatch) -> list[StoredIsland]:
    """The islands that are stored, which a test fills in."""
    listed_islands: list[StoredIsland] = []
    for name in ("running", "embedded"):
        monkeypatch.setattr(cluster, name, lambda *_: nullcontext())
    monkeypatch.setattr(paxos_ray, "stored_islands", lambda *_, check=False: listed_islands)
    monkeypatch.setattr(paxos_ray, "erase", lambda name, storage: listed_islands.pop())
    return listed_islands


@pytest.mark.parametrize("command", ["ls", "check"])
def test_files_and_problems_are_listed(
    program: Any, stored_islands: list[StoredIsland], command: str
) -> None:
    listed = ("storage", command, "--storage", "/data")
    assert program(*listed)[:2] == (0, "")
    ran = program(*listed, "shop")
    assert (ran.code, "no island 'shop' is stored in /data" in ran.err) == (4, True)
    stored_islands.append(INTACT)
    ran = program(*listed)
    assert ran.code == 0, ran.err
    assert ran.out.startswith("/data: 1 file, 57,344 bytes")
    assert all(text in ran.out for text in ("shop", "leader", "10.0.0.1", "7/3", "7/1"))
    stored_islands[0] = DAMAGED
    ran = program(*listed)
    assert ran.code == (1 if command == "check" else 0)
    assert "shop cannot start again: too few voters" in ran.out
    assert "/data/shop/b-1.citizen on 10.0.0.2: it is [cut]" in ran.out
    stored_islands[0] = RUNNING
    assert "shop is running: its files were not read" in program(*listed).out


def test_json_has_all_fields(program: Any, stored_islands: list[StoredIsland]) -> None:
    stored_islands.append(DAMAGED)
    report = json.loads(program("storage", "ls", "--storage", "/data", "--json").out)
    assert report["storage"] == "/data"
    (shop,) = report["islands"]
    fields = set(StoredIsland.__dataclass_fields__) - {"name"}
    assert fields | {"island", "size"} == set(shop)
    assert set(shop["files"][0]) == set(StoredFile.__dataclass_fields__)
    assert (shop["files"][0]["top"], shop["files"][1]["top"]) == ("7/3", None)


def test_an_island_is_deleted_only_on_consent(
    program: Any, stored_islands: list[StoredIsland], monkeypatch: pytest.MonkeyPatch
) -> None:
    stored_islands.append(DAMAGED)
    erase = ("storage", "erase", "shop", "--storage", "/data")
    ran = program(*erase)
    assert (ran.code, "pass --yes" in ran.err) == (4, True)
    assert stored_islands == [DAMAGED]
    asked: list[str] = []
    monkeypatch.setattr(storage, "can_ask", lambda: True)
    monkeypatch.setattr(storage, "confirm", asked.append)
    ran = program(*erase)
    assert (ran.code, asked) == (0, ["Delete the island shop? Its state will be lost."])
    assert "The island shop was deleted from /data: 2 files, 57,353 bytes." in ran.err
    assert "had no file here: b, c" in " ".join(ran.err.split())
    stored_islands.append(INTACT)
    ran = program(*erase, "--yes", "--json")
    assert (json.loads(ran.out)["island"], len(asked)) == ("shop", 1)


@pytest.mark.parametrize(
    ("directory", "question", "message"),
    [
        (None, "Its state will be lost.", "has shut down."),
        ("/data", "It stays stored in /data", "`paxos-ray launch shop --storage /data` starts it"),
        (paxos_ray.TimedOut("late"), "If it is stored,", "If it is stored, its files are kept."),
    ],
)
def test_shutdown_says_what_is_left(
    program: Any, monkeypatch: pytest.MonkeyPatch, directory: Any, question: str, message: str
) -> None:
    def status(**_: Any) -> Any:
        if isinstance(directory, Exception):
            raise directory
        return SimpleNamespace(name="shop", storage=directory, archive=None)

    asked: list[str] = []
    island = SimpleNamespace(status=status, shutdown=lambda _, archive: None)
    ray_cluster = SimpleNamespace(address="here:1")
    monkeypatch.setattr(cluster, "running", lambda *_: nullcontext(ray_cluster))
    monkeypatch.setattr(islands.secret, "attach", lambda _: island)
    monkeypatch.setattr(islands, "can_ask", lambda: True)
    monkeypatch.setattr(islands, "confirm", asked.append)
    ran = program("shutdown", "shop")
    assert ran.code == 0, ran.err
    assert question in asked[0]
    assert message in " ".join(ran.err.split())


def test_the_command_that_starts_an_island_again_has_its_archive() -> None:
    archive = SimpleNamespace(url="s3://shop")
    stored: Any = SimpleNamespace(name="shop", storage="/data", archive=archive)
    again = "`paxos-ray launch shop --storage /data --archive s3://shop` starts it again"
    assert again in islands._where_stored(stored)


@pytest.mark.slow
@pytest.mark.usefixtures("cluster")
def test_an_island_from_its_launch_to_its_deletion(
    program: Any, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    where = ("--storage", tmp_path)
    launch = ("launch", name, "--citizens", 1, *where, "--no-storage-sync", "--json")
    ran = program(*launch)
    assert ran.code == 0, ran.err
    assert ran.err.count("on the disk of one node") == 1
    report = json.loads(ran.out)
    assert report["storage"] == str(tmp_path)
    (citizen,) = report["citizens"]
    file = Path(citizen["storage_file"])
    assert file.parent == tmp_path / name
    assert citizen["storage_bytes"] >= file.stat().st_size > 0
    assert program("counter", "increment", name, "ships", 3)[:2] == (0, "3\n")
    assert f"stored in {tmp_path}" in program("status", name).out
    assert f"{name} is running" in program("storage", "ls", *where).out
    ran = program("storage", "erase", name, *where, "--yes")
    assert (ran.code, "is running: shut it down first" in ran.err) == (4, True)
    assert f"It stays stored in {tmp_path}" in program("shutdown", name).err

    ran = program("storage", "check", name, *where, "--json")
    assert ran.code == 0, ran.out
    (stored,) = json.loads(ran.out)["islands"]
    assert [each["path"] for each in stored["files"]] == [str(file)]
    ran = program("recover", name, *where, "--dry-run")
    assert (ran.code, "so nothing is lost" in ran.out) == (0, True), ran.err
    assert program(*launch).code == 0
    assert program("counter", "value", name, "ships")[:2] == (0, "3\n")
    assert program("shutdown", name).code == 0
    assert program("storage", "erase", name, *where, "--yes").code == 0
    assert list(tmp_path.iterdir()) == []
