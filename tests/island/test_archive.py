"""An archived island can be brought back as it was at any moment, on any cluster."""

import contextlib
import os
import signal
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
import ray

import paxos_ray
from paxos_ray import InvalidArgument, StorageError, archived, launch, restore
from paxos_ray.island import checks, shutdown
from paxos_ray.island.archives import access as archive
from paxos_ray.storage.archives.layout import archiving_citizen
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.ray_calls import named, names
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, Settings, namespace
from tests.island.stored_files import await_archive
from tests.machines.users import Inventory
from tests.support.soon import SOON_S, await_status, until
from tests.support.suspend import suspend
from tests.support.value_files import padded

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def test_an_island_resumes_from_its_archive(name: str, tmp_path: Path) -> None:
    url = str(tmp_path / "archive")
    secret = "known to its friends"
    island = launch(name, archive=url, secret=secret)
    counter = island.counter("visits")
    stock = island.deploy("stock", Inventory)
    stock.add("rope", 3)
    assert counter.increment(7) == 7
    await_archive(island)
    time.sleep(1.1)  # a restored state may be up to a second older than the time asked for
    then = datetime.now()
    # Another citizen takes over when the one that writes the archive has ended.
    status = island.status()
    writing = next(c for c in status.citizens if c.archive_lag_s is not None)
    assert writing is not status.leader
    ray.kill(ray.get_actor(CITIZEN + writing.id, namespace=namespace(name)))
    for _ in range(20):
        counter.increment(1)
    await_archive(island)
    counter.increment(1)
    island.shutdown()  # this archives the rest of the log

    (span,) = archived(url)
    assert span.island == name
    with pytest.raises(StorageError, match="contains the archive of another island"):
        launch(name, archive=url, secret=secret)
    with pytest.raises(InvalidArgument, match="future"):
        restore(f"{name} then", url, at="2999-12-31")
    early = restore(f"{name} then", url, 1, at=then, secret=secret)
    assert early.counter("visits").value() == 7
    assert early.get("stock", Inventory).add("rope", 1) == 4
    again = restore(name, url, archive=url, secret=secret)
    assert again.counter("visits").increment(1) == 29
    await_archive(again)
    again.shutdown()
    assert [each.island for each in archived(url)] == [name, name]
    last = restore(f"{name} last", url, 1, secret=secret)
    assert last.counter("visits").value() == 29


def test_an_archive_that_cannot_be_written_is_no_secret(name: str, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("no folder")
    with pytest.raises(StorageError):
        launch(name, 1, archive=file)
    for wrong in ({"keep": -1}, {"keep": "long"}, {"at": "soon"}, {"archive": 5}):
        with pytest.raises(InvalidArgument):
            launch(name, 1, **wrong)  # type: ignore[arg-type]
    assert name not in paxos_ray.islands()
    folder = tmp_path / "archive"
    island = launch(name, 1, archive=folder)
    island.counter("visits").increment(1)
    await_archive(island)
    folder.rename(tmp_path / "away")
    folder.write_text("in the way")
    island.counter("visits").increment(1)
    await_status(island, lambda seen: any("cannot be written" in each for each in seen.alarms))
    with pytest.raises(StorageError):
        island.shutdown()
    assert island.counter("visits").increment(1) == 3
    folder.unlink()
    (tmp_path / "away").rename(folder)
    await_status(island, lambda seen: not seen.alarms)
    island.shutdown()
    assert restore(name, folder, 1).counter("visits").value() == 3


@pytest.fixture
def freeze() -> Iterator[Callable[..., None]]:
    """Suspends processes, at most until the end of the test."""
    frozen: list[int] = []

    def freeze(*pids: int) -> None:
        frozen.extend(pids)
        for pid in pids:
            suspend(pid)

    yield freeze
    for pid in frozen:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def before_the_kill(monkeypatch: pytest.MonkeyPatch, action: Callable[[], None]) -> None:
    """Have the next shutdown call `action` after its first flush."""

    def kill_actors(*arguments: Any) -> None:
        monkeypatch.undo()
        action()
        shutdown.kill_actors(*arguments)

    monkeypatch.setattr(shutdown, "kill_actors", kill_actors)


@pytest.mark.parametrize("frozen", ["coordinator", "leader"])
def test_a_shutdown_completes_the_archive_although_a_process_is_frozen(
    name: str, tmp_path: Path, freeze: Callable[..., None], frozen: str
) -> None:
    island = launch(name, archive=tmp_path)
    await_archive(island)
    status = island.status()
    if frozen == "coordinator":  # so that only the shutdown can archive the write
        freeze(next(c.pid for c in status.citizens if c.archive_lag_s is not None))
    island.counter("visits").increment(11)
    freeze(status.coordinator_pid if frozen == "coordinator" else status.leader_pid)
    island.shutdown(5 if frozen == "coordinator" else SOON_S)
    assert name not in paxos_ray.islands()
    assert restore(name, tmp_path, 1).counter("visits").value() == 11


def test_a_shutdown_checks_the_archive_of_an_island_that_has_lost_its_coordinator(
    name: str, tmp_path: Path
) -> None:
    folder = tmp_path / "archive"
    island = launch(name, 1, archive=folder)
    await_archive(island)
    folder.rename(tmp_path / "away")
    folder.write_text("in the way")
    island.counter("visits").increment(11)
    ray.kill(named(COORDINATOR, name))
    until(lambda: COORDINATOR not in names(name))
    with pytest.raises(StorageError, match="archive=False"):
        island.shutdown()
    folder.unlink()
    (tmp_path / "away").rename(folder)
    island.shutdown()
    assert restore(name, folder, 1).counter("visits").value() == 11


@pytest.mark.parametrize("gives_up", [False, True])
def test_an_island_that_does_not_respond_is_stopped_only_without_its_archive(
    name: str, tmp_path: Path, freeze: Callable[..., None], gives_up: bool
) -> None:
    island = launch(name, 1, archive=tmp_path)
    island.counter("visits").increment(11)
    status = island.status()
    freeze(status.coordinator_pid, status.leader_pid)
    with pytest.raises(
        paxos_ray.TimedOut, match=r"may be missing .* no citizen is responding.*archive=False"
    ):
        island.shutdown(1)
    if gives_up:
        island.shutdown(1, archive=False)
        assert name not in paxos_ray.islands()
    else:
        os.kill(status.coordinator_pid, signal.SIGCONT)
        os.kill(status.leader_pid, signal.SIGCONT)
        island.shutdown()
        assert restore(name, tmp_path, 1).counter("visits").value() == 11


def test_a_hung_island_is_stopped_by_a_program_that_knows_of_no_archive(
    name: str, freeze: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    island = launch(name, 1)
    status = island.status()
    freeze(status.coordinator_pid, status.leader_pid)
    island.shutdown(1)
    assert name not in paxos_ray.islands()
    assert "last writes may be missing" in caplog.text


@pytest.mark.parametrize("is_killed", [False, True], ids=["frozen", "killed"])
def test_an_island_continues_if_its_leader_fails_before_the_final_flush(
    name: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    freeze: Callable[..., None],
    is_killed: bool,
) -> None:
    island = launch(name, archive=tmp_path)
    leader_pid = island.status().leader_pid

    def write_and_fail() -> None:
        island.counter("visits").increment(11)
        for relay in {COORDINATOR, DEPUTY} & {*names(name)}:  # they would hold an election
            ray.kill(actor := named(relay, name))
            await_exit([actor])
        freeze(leader_pid)
        if is_killed:
            os.kill(leader_pid, signal.SIGKILL)

    before_the_kill(monkeypatch, write_and_fail)
    with pytest.raises(
        StorageError, match=r"writes after \d+/\d+: the leader \w+ is not responding"
    ):
        island.shutdown(3)
    assert paxos_ray.attach(name).counter("visits").value(timeout_s=SOON_S) == 11
    island.shutdown()
    assert name not in paxos_ray.islands()
    assert restore(name, tmp_path, 1).counter("visits").value() == 11


def test_the_final_flush_has_the_writes_of_a_leader_that_was_elected_meanwhile(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, freeze: Callable[..., None]
) -> None:
    island = launch(name, archive=tmp_path)
    leader_pid = island.status().leader_pid

    def write_to_another_leader() -> None:
        freeze(leader_pid)
        island.counter("visits").increment(11, timeout_s=SOON_S)

    before_the_kill(monkeypatch, write_to_another_leader)
    island.shutdown()
    assert restore(name, tmp_path, 1).counter("visits").value() == 11


def test_a_node_that_can_only_read_the_archive_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(url: str, _: bytes) -> None:
        raise StorageError(url, "Access Denied")

    def on_a_node(test, place: str, *_: object) -> list[tuple[str, str]]:
        monkeypatch.setattr(archive, "write_bytes", refuse)
        return [("10.0.0.7", why) for why in [test(place)] if why]

    settings = Settings(archive=str(tmp_path / "archive"))
    archive.check_archive(settings)
    monkeypatch.setattr(checks, "failing_nodes", on_a_node)
    with pytest.raises(StorageError, match=r"10\.0\.0\.7 .* but not write \(Access Denied\)"):
        archive.check_archive(settings)
    assert not list(tmp_path.iterdir())


def test_a_large_value_that_the_archiving_citizen_never_got(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is overwritten before the coordinator has brought a copy."""
    island = launch(name, archive=tmp_path, secret="known to its friends")
    await_archive(island)
    government, value_stores = island.status().government, island._client.link.value_stores
    others = tuple(set(government.parliament) - {archiving_citizen(government)})
    monkeypatch.setattr(value_stores, "voters", lambda _: (government.parliament, others))
    models = island.large_map("models")
    models.put("a", padded("first"))
    models.put("a", padded("second"))
    await_archive(island)
    assert len(list((tmp_path / "values").glob("[!.]*"))) == 2


def test_an_archive_has_the_large_values_of_each_moment(name: str, tmp_path: Path) -> None:
    url = tmp_path / "archive"
    island = launch(name, 1, storage=tmp_path)
    island.large_map("models").put("before", padded("in the first state"))
    island.shutdown()
    island = launch(name, 2, storage=tmp_path, archive=url)
    await_archive(island)
    models = island.large_map("models")
    models.put("a", padded("first"))
    then = max(citizen.applied for citizen in island.status().citizens)
    models.put("a", padded("second"))
    island.shutdown()
    for at, value in ((then, padded("first")), (None, padded("second"))):
        island = restore(name, url, 1, at=at)
        assert island.large_map("models").get("a") == value
        assert island.large_map("models").get("before") == padded("in the first state")
        island.shutdown()
