"""A stored island resumes from its files: when its processes were killed, after a shutdown, and
when files were lost."""

import os
import signal
import threading
from contextlib import closing
from pathlib import Path

import pytest

from paxos_ray import (
    Island,
    IslandStatus,
    Limits,
    MissingFiles,
    NameTaken,
    RecoveryRefused,
    WrongSecret,
    attach,
    islands,
    launch,
    recover,
)
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.coordinator.membership import stored_files
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.database import connect
from paxos_ray.storage.file import CitizenFile
from tests.island.stored_files import files, is_free
from tests.machines.users import Inventory
from tests.support.soon import PAUSE_S, SOON_S, await_status, is_whole, until

pytestmark = [
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def kill_citizens(island: Island) -> None:
    for citizen in island.status().citizens:
        if citizen.pid is not None:
            os.kill(citizen.pid, signal.SIGKILL)


def test_nothing_is_lost_when_all_processes_exit(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = launch(name, storage=tmp_path)
    counter, done = island.counter("visits"), threading.Event()
    answers: list[int] = []

    def count() -> None:
        while not done.wait(PAUSE_S):
            answers.append(counter.increment(1, timeout_s=SOON_S))

    with pytest.raises(NameTaken, match="is already running on this cluster"):
        launch(name, storage=tmp_path)
    thread = threading.Thread(target=count)
    thread.start()
    for _ in range(2):
        before = len(answers)
        kill_citizens(island)
        while len(answers) < before + 10 and thread.is_alive():
            done.wait(0.01)
    done.set()
    thread.join()
    assert answers == list(range(1, len(answers) + 1))

    # Writes need only two citizens, so the third may still be starting.
    living = [citizen.id for citizen in await_status(island, is_whole).citizens]
    # Nobody waits for the files of the living.
    monkeypatch.setattr(stored_files, "FILES_POLL_INTERVAL_S", None)
    _, found = stored_files.list_files(str(tmp_path / name), living=living)
    assert [file.used for file in found] == [True] * 3
    monkeypatch.undo()

    with island.map("prices").watch(timeout_s=SOON_S) as watch:
        island.map("prices").put("tea", 2)
        position = next(watch).position
    island.map("prices").put("tea", 3)
    island.lock("till").acquire()
    island.settled(SOON_S)  # so that each citizen stores its state, and applies no log later
    island.shutdown()
    with pytest.raises(WrongSecret):
        launch(name, storage=tmp_path, secret="a secret that it never had")
    again = launch(name, storage=tmp_path)
    assert again.counter("visits").value() == len(answers)
    assert again.map("prices").get("tea") == 3
    with again.map("prices").watch(after=position, timeout_s=SOON_S) as watch:
        assert next(watch).event == ("put", 3, 2)
    with again.log(position, timeout_s=SOON_S) as log:
        assert next(entry for entry in log if entry.operations).operations[0].object == "prices"
    assert again.lock("till").holder() is None, "this program has shut it down, and let go"
    assert len(files(tmp_path, name)) == 3


@pytest.mark.slow
@pytest.mark.may_log("cannot write its file", "this citizen cannot start")
def test_a_leader_that_loses_its_file_is_replaced(name: str, tmp_path: Path) -> None:
    island = launch(name, storage=tmp_path)
    counter, leader = island.counter("visits"), island.settled(SOON_S).leader
    assert leader is not None and leader.storage_file is not None
    counter.increment(5)
    Path(leader.storage_file).unlink()
    assert counter.increment(1, timeout_s=SOON_S) == 6
    await_status(island, lambda status: is_whole(status) and leader.id not in ids_of(status))
    island.shutdown()
    assert launch(name, storage=tmp_path).counter("visits").value() == 6


def ids_of(status: IslandStatus) -> list[str]:
    return [citizen.id for citizen in status.citizens]


@pytest.mark.slow
def test_files_that_are_lost_are_named_and_given_up_by_consent(name: str, tmp_path: Path) -> None:
    island = launch(name, storage=tmp_path)
    island.counter("visits").increment(5)
    island.settled()
    voters = island.government().parliament
    island.shutdown()
    for path in files(tmp_path, name)[:2]:
        path.unlink()
    with pytest.raises(MissingFiles) as missing:
        launch(name, storage=tmp_path, timeout_s=0.1)
    left = files(tmp_path, name)[0].name
    assert all((id in str(missing.value)) != left.startswith(id) for id in voters)
    with pytest.raises(RecoveryRefused, match="lost"):
        recover(name, storage=tmp_path)
    assert name not in islands()
    recover(name, storage=tmp_path, accept_loss=True)

    recovered = attach(name)
    assert recovered.counter("visits").increment(1) == 6
    recovered.shutdown()
    assert launch(name, storage=tmp_path).counter("visits").value() == 6


@pytest.mark.slow
def test_objects_of_classes_are_stored_so_that_another_python_can_read_them(
    name: str, tmp_path: Path
) -> None:
    """After a shutdown. In between, only the same Python can repeat their calls."""
    island = launch(name, storage=tmp_path)
    stock = island.deploy("stock", Inventory, "a")
    stock.fill(5_000)  # it has a journal now
    assert stock.add("a") == 1
    kill_citizens(island)
    assert stock.add("a", timeout_s=SOON_S) == 2
    island.settled(SOON_S)  # a citizen that is still starting stores no state
    island.shutdown()
    for path in files(tmp_path, name):
        until(lambda path=path: is_free(path))
        file, replica = CitizenFile(path), Replica()
        replica.restore(PieceReader(file.pieces()).next())
        assert replica.python == PYTHON
        assert replica.deployed("stock").checkpoints.journal == []
        replica.check(file.read().entries)
        file.close()
    island = launch(name, storage=tmp_path)
    assert island.get("stock").add("a") == 3
    island.shutdown()


@pytest.mark.slow
@pytest.mark.may_log("this citizen cannot start")
def test_damage_that_only_the_citizen_finds_is_named(name: str, tmp_path: Path, caplog) -> None:
    island = launch(name, storage=tmp_path)
    island.counter("visits").increment(5)
    island.shutdown()
    (harmed, *_) = files(tmp_path, name)
    with closing(connect(harmed)) as base, base:
        base.execute("UPDATE piece SET sum = 0")
    assert launch(name, storage=tmp_path).counter("visits").value() == 5
    assert f"{harmed}: the stored state is damaged" in caplog.text


@pytest.mark.slow
def test_a_very_large_write_succeeds(name: str, tmp_path: Path) -> None:
    values = launch(name, storage=tmp_path).map("values")
    values.put("large", "x" * ((64 << 20) - 100), timeout_s=5 * SOON_S)
    values.put("small", 1, timeout_s=5 * SOON_S)
    assert values.get("small", timeout_s=5 * SOON_S) == 1


@pytest.mark.slow
def test_a_full_log_is_trimmed_without_another_entry(name: str, tmp_path: Path) -> None:
    values = launch(name, storage=tmp_path, limits=Limits(log_bytes=1 << 20)).map("values")
    for _ in range(3):
        values.put("large", "x" * (1 << 20), timeout_s=SOON_S)
