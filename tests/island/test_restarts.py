"""A stored island restarts with all acknowledged writes, or says why it cannot."""

import logging
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import ray

from paxos_ray import (
    MissingFiles,
    NameTaken,
    StorageError,
    attach,
    context,
    islands,
    launch,
    prospect,
    query,
    recover,
    replicated,
    restore,
    stored_islands,
)
from paxos_ray.citizen.endpoints import CONCURRENCY_GROUPS, CitizenEndpoints
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.coordinator.relaying import members
from paxos_ray.core.position import Position
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise, encode_runs
from paxos_ray.storage.backups.backup_file import save
from paxos_ray.storage.file import CitizenFile
from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import as_remote, find_named, named, names
from paxos_ray.wire.codec import seal
from paxos_ray.wire.requests import ReadLimits
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, DEPUTY, namespace
from tests.island.stored_files import files, is_free
from tests.machines.conftest import ScriptedLog
from tests.machines.users import Inventory
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, is_whole, until
from tests.support.suspend import suspend
from tests.support.value_files import LOGO, padded

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]


def closed_files(directory: Path, name: str) -> list[Path]:
    found = files(directory, name)
    until(lambda: all(map(is_free, found)))
    return found


def test_a_recovery_has_the_latest_options(name: str, tmp_path: Path) -> None:
    launch(name, storage=tmp_path, storage_sync=False).shutdown()
    island = launch(name, storage=tmp_path, archive=tmp_path / "archive", parliament_size=3)
    island.scale(4)
    voters = island.government().parliament
    island.shutdown()
    for path in files(tmp_path, name):
        if path.name.startswith(voters[1:]):
            path.unlink()
    recover(name, storage=tmp_path, accept_loss=True)
    progress = attach(name).ask("progress", float("inf"))
    assert progress.settings.storage_sync
    assert progress.settings.archive == str(tmp_path / "archive")
    assert progress.target.citizens == 4


def test_a_backup_of_another_python_is_restored_without_storage(name: str, tmp_path: Path) -> None:
    log = ScriptedLog()
    log.append(encode_raise(LEVEL, ()))
    log.append(encode_runs("2.7"))
    path, origin = tmp_path / "backup", ("shop", "republic", log.replica.applied)
    save(path, str(path), origin, [seal(log.replica.snapshot()), seal(())], lambda text: text)
    island = restore(name, path)
    stock = island.deploy("stock", Inventory)
    assert stock.add("rope", 1) == 1


@replicated
class Clock:
    def __init__(self):
        self.ticks = 0
        context().every(5, self.tick_once)

    def tick_once(self):
        self.ticks += 1

    @query
    def read(self):
        return self.ticks


def test_a_shutdown_leaves_nothing_to_replay(name: str, tmp_path: Path) -> None:
    island = launch(name, storage=tmp_path)
    island.map("ballast").put("a", os.urandom(2 << 20))
    until(island.deploy("clock", Clock).read)
    island.shutdown()
    ends = set()
    for path in files(tmp_path, name):
        copy = shutil.copy(path, tmp_path / path.name)  # the file is whole without its journal
        file = CitizenFile(Path(copy))
        head = file.head()
        file.close()
        ends |= {head.checkpoint, head.top, head.reach}
    assert len(ends) == 1 and ends != {Position(0, 0)}


@pytest.mark.may_log("this citizen cannot start")
def test_a_file_that_is_cut_counts_as_missing(name: str, tmp_path: Path, caplog) -> None:
    island = launch(name, storage=tmp_path)
    for number in range(40):
        island.map("stock").put(str(number), os.urandom(50_000))
    island.shutdown()
    cut, second, _ = files(tmp_path, name)
    os.truncate(cut, cut.stat().st_size // 2)
    (checked,) = stored_islands(tmp_path, check=True)
    assert [file.path for file in checked.files if file.problem] == [str(cut)]
    with caplog.at_level(logging.WARNING, "paxos_ray"):
        island = launch(name, storage=tmp_path)
    assert str(cut) in caplog.text
    assert island.map("stock").count() == 40
    until(lambda: not cut.exists())

    crash(name)
    first, second, _ = files(tmp_path, name)
    for path in (first, second):
        os.truncate(path, path.stat().st_size // 2)
    with pytest.raises(MissingFiles) as missing:
        launch(name, storage=tmp_path, timeout_s=10)
    assert str(first) in str(missing.value) and str(second) in str(missing.value)


def test_a_file_without_its_journal_is_not_taken_for_whole(name: str, tmp_path: Path) -> None:
    launch(name, 1, storage=tmp_path).shutdown()
    launch(name, 1, storage=tmp_path).counter("visits").increment(5)
    crash(name)
    (journal,) = (tmp_path / name).glob("*-wal")
    journal.unlink()
    with pytest.raises(StorageError, match="-wal"):
        launch(name, 1, storage=tmp_path)


def test_the_files_of_lost_citizens_are_deleted(name: str, tmp_path: Path) -> None:
    island = launch(name, storage=tmp_path)
    island.large_map("models").put("a", LOGO)
    lost = island.government().minority[0]
    ray.kill(ray.get_actor(CITIZEN + lost, namespace=namespace(name)))
    await_status(island, lambda seen: is_whole(seen) and lost not in seen.government.citizens)
    until(lambda: not list((tmp_path / name).glob(f"{lost}*")))
    assert len(files(tmp_path, name)) == 3
    assert island.large_map("models").get("a") == LOGO


def test_citizens_without_a_coordinator_are_pointed_out(name: str, tmp_path: Path, monkeypatch):
    """A launch that is killed can leave them."""
    monkeypatch.setattr("paxos_ray.coordinator.membership.stored_files.ENDING_S", 0.2)
    launch(name, 1, storage=tmp_path).counter("visits").increment(5)
    for relay in (COORDINATOR, DEPUTY):
        if relay in names(name):
            ray.kill(ray.get_actor(relay, namespace=namespace(name)))
    until(lambda: COORDINATOR not in names(name))
    with pytest.raises(NameTaken, match="paxos-ray recover"):
        launch(name, 1, storage=tmp_path)
    recover(name)
    assert attach(name).counter("visits").value() == 5


@pytest.mark.parametrize("other", ["in memory", "stored", "frozen"])
def test_a_restart_spares_another_island_that_has_lost_its_coordinator(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, other: str
) -> None:
    monkeypatch.setattr("paxos_ray.island.launcher._SHUTDOWN_S", 0.2)
    if other == "stored":
        launch(name, 1, storage=tmp_path / "first").shutdown()
    else:  # a restored citizen has another id than a founder, so their names do not collide
        original = launch(name, 1)
        original.backup(tmp_path / "backup")
        original.shutdown()
        restore(name, tmp_path / "backup", 1, storage=tmp_path / "first").shutdown()
    island = launch(name, 1, storage=tmp_path / "second" if other == "stored" else None)
    island.counter("visits").increment(5)
    pid = island.status().leader_pid
    ray.kill(coordinator := named(COORDINATOR, name))
    await_exit([coordinator])
    until(lambda: COORDINATOR not in names(name))
    if other == "frozen":
        suspend(pid)
    try:
        with pytest.raises(NameTaken, match="paxos-ray recover"):
            launch(name, 1, storage=tmp_path / "first")
    finally:
        os.kill(pid, signal.SIGCONT)
    recover(name)
    assert attach(name).counter("visits").value() == 5


class Unborn(CitizenEndpoints):
    """A citizen that gets no process."""

    def __init__(self) -> None:
        pass


def test_a_citizen_that_was_never_started_does_not_prevent_a_restart(
    name: str, tmp_path: Path
) -> None:
    """A coordinator that is killed can leave one."""
    launch(name, 1, storage=tmp_path).counter("visits").increment(5)
    crash(name)
    options = {"name": CITIZEN + "unborn", "namespace": namespace(name), "lifetime": "detached"}
    as_remote(Unborn, CONCURRENCY_GROUPS).options(resources={"missing": 1}, **options).remote()
    assert launch(name, 1, storage=tmp_path).counter("visits").value() == 5


@pytest.mark.may_log("this citizen cannot start: .* another island with this name")
def test_two_clusters_do_not_share_a_directory(name: str, tmp_path: Path, monkeypatch) -> None:
    """The second launch has looked at the directory just before the first one started. It has
    another name here, in place of another cluster."""
    other = f"{name}-elsewhere"
    launch(name, storage=tmp_path).counter("visits").increment(1)
    (tmp_path / other).symlink_to(tmp_path / name)
    before = files(tmp_path, name)
    monkeypatch.setattr("paxos_ray.island.launcher.await_files", lambda *_: None)
    monkeypatch.setattr("paxos_ray.island.launcher.is_storage_recorded", lambda _: False)
    with pytest.raises(StorageError, match="another island"):
        launch(other, storage=tmp_path, timeout_s=SOON_S)
    assert other not in islands() and files(tmp_path, name) == before


KILLED_RESTORE = """
import importlib, os, sys, ray, paxos_ray
address, name, backup, storage, module, function, calls = sys.argv[1:]
ray.init(address=address, logging_level="ERROR", log_to_driver=False)
owner, left = importlib.import_module(module), [int(calls)]
*path, function = function.split(".")
for part in path:
    owner = getattr(owner, part)
real = getattr(owner, function)

def dying(*arguments, **options):
    left[0] -= 1
    if not left[0]:
        os._exit(9)
    return real(*arguments, **options)

setattr(owner, function, dying)
paxos_ray.restore(name, backup, 1, storage=storage)
"""


@pytest.mark.parametrize(
    "moment",
    [
        ("paxos_ray.island.backups.saved_state", "BackupFile", "1"),
        ("paxos_ray.island.backups.large_values", "read_value", "2"),
    ],
    ids=["state", "values"],
)
def test_an_unfinished_restore_is_not_launched(cluster, name, tmp_path: Path, moment) -> None:
    island = launch(name, 1)
    island.counter("visits").increment(5)
    for key in "012":
        island.large_map("models").put(key, padded(key))
    backup, storage = island.backup(tmp_path / "backup").url, tmp_path / "files"
    island.shutdown()
    command = [sys.executable, "-c", KILLED_RESTORE, cluster, name, backup, str(storage), *moment]
    assert subprocess.run(command, timeout=SOON_S).returncode == 9
    until(lambda: "recovery" not in names(name))
    with pytest.raises(StorageError, match=r"restore.* again"):
        launch(name, 1, storage=storage, get_if_exists=True)
    restore(name, backup, 1, storage=storage).shutdown()
    island = launch(name, 1, storage=storage)
    assert island.counter("visits").value() == 5
    assert all(island.large_map("models").get(key) == padded(key) for key in "012")


def test_a_recovery_keeps_the_large_values_of_the_survivors(name: str) -> None:
    island = launch(name)
    island.large_map("models").put("a", LOGO)
    for member in members.find(name, island.credentials):  # the minority gets key and value later
        until(lambda m=member: m.citizen.lacking_values.remote(1).get(SOON_S)[:2] == (1, []))
    for id in island.government().majority:
        ray.kill(ray.get_actor(CITIZEN + id, namespace=namespace(name)))
    until(lambda: len(prospect(name).missing) == 2)
    recover(name, accept_loss=True)
    assert attach(name).large_map("models").get("a") == LOGO


def test_the_coordinator_of_a_failed_launch_has_relayed_nothing(name, tmp_path, monkeypatch):
    launch(name, 1, storage=tmp_path).shutdown()

    def fail_at_the_end(members, _):
        coordinator = Peer(find_named(COORDINATOR, name), members[0].citizen.credentials)
        coordinator.request(ReadLimits()).get(SOON_S)
        with pytest.raises(NoAnswer):
            coordinator.alive.remote().get(1)
        raise StorageError(tmp_path, "it is refused")

    monkeypatch.setattr("paxos_ray.island.restart._record_restart", fail_at_the_end)
    with pytest.raises(StorageError, match="it is refused"):
        launch(name, 1, storage=tmp_path)
    until(lambda: not names(name))
