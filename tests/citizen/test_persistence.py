"""Checkpoints of a citizen that has a disk."""

import os
import threading
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import DurableList, Position, StorageError, testing
from paxos_ray.citizen import pending_checkpoint, persistence, value_service
from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.core.log import ENTRY_HEFT, Entry, heft
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.operations import encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.disk import PIECE_BYTES
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import WRITE, RelayedCall
from paxos_ray.wire.reports import Identity, InitialState
from paxos_ray.wire.settings import Limits, Settings, TargetSize
from tests.citizen.forks import no_thread
from tests.citizen.requesting import begin_snapshot, fetch_snapshot, report_of
from tests.support.garbage import peak_of
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("cluster")  # a citizen asks Ray for its node
def test_an_older_checkpoint_does_not_replace_a_newer_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One is still being written in the background when the island is shut down."""
    identity = Identity("founder", "republic", "republic", founder=True)
    citizen = CitizenEndpoints(identity, Settings(storage=str(tmp_path)), TargetSize(1, 1))
    begun, go_on, write = threading.Event(), threading.Event(), pending_checkpoint.seal_into

    def slowly(*arguments: Any) -> None:
        if not begun.is_set():
            begun.set()
            go_on.wait(SOON_S)
        write(*arguments)

    monkeypatch.setattr(pending_checkpoint, "seal_into", slowly)
    older = threading.Thread(target=citizen.citizen.persistence._checkpoint)
    older.start()
    assert begun.wait(SOON_S)
    citizen.turn("coordinator", 0, seal([RelayedCall(1, WRITE, encode_open(1000))]))
    newer = threading.Thread(target=citizen.save)
    newer.start()
    newer.join(0.5)
    go_on.set()
    older.join(SOON_S)
    newer.join(SOON_S)
    disk, applied = citizen.citizen.persistence.disk, report_of(citizen).applied
    with disk._file_lock:
        assert disk.file.head().checkpoint == applied


@pytest.mark.usefixtures("cluster")
def test_an_island_is_not_recovered_without_space_for_its_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the survivors' files would be deleted, and the state be in memory only."""
    old = CitizenEndpoints(Identity("a", "old", "old", founder=True), Settings(), TargetSize(1, 1))
    number = begin_snapshot(old)
    pieces = until(lambda: isinstance(answer := fetch_snapshot(old, number), list) and answer)
    initial = InitialState(pieces, (), 1_000_000)
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 40, 1 << 40, 0))
    identity = Identity("founder", "old+1", "old+1", founder=True)
    with pytest.raises(StorageError, match="the disk is full"):
        CitizenEndpoints(identity, Settings(storage=str(tmp_path)), TargetSize(1, 1), initial)
    assert not list(tmp_path.glob("*.citizen*"))


@pytest.fixture
def due(cluster: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The persistence of a citizen whose checkpoint is due."""
    identity = Identity("founder", "republic", "republic", founder=True)
    citizen = CitizenEndpoints(identity, Settings(storage=str(tmp_path)), TargetSize(1, 1)).citizen
    citizen.persistence.disk.flush()
    citizen._apply()
    monkeypatch.setattr(type(citizen.persistence.disk), "is_due", True)
    return citizen.persistence


def test_a_checkpoint_without_a_thread_is_made_later(
    due: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = threading.Event()
    monkeypatch.setattr(due, "_try_checkpoint", saved.set)
    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", no_thread)
        due.checkpoint_if_due()
    due.checkpoint_if_due()
    assert saved.wait(SOON_S)


def test_a_checkpoint_waits_until_the_log_has_obsolete_states(
    due: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log comes from a test island. On a busy Ray, a commit can be in it twice."""

    class Document:
        def write(self, text):
            self.text, self.pages = text, DurableList([text])

    def is_checkpointing_after(key: int, text: bytes) -> bool:
        documents[key].write(text)
        monkeypatch.setattr(Replica, "actor_bytes", actor_bytes(island._server._replica))
        due.checkpoint_if_due()
        return due._is_checkpointing

    def weigh_and_apply(entry: Entry) -> Any:
        due.disk.log_weight += heft(entry.body) + ENTRY_HEFT
        return apply(entry)

    monkeypatch.setattr(due, "_try_checkpoint", lambda: None)
    actor_bytes = Replica.actor_bytes.fget
    with testing.island() as island:
        apply = island._server._apply
        monkeypatch.setattr(island._server, "_apply", weigh_and_apply)
        documents = island.actors("documents", Document, hosts=1)
        assert not any(is_checkpointing_after(key, os.urandom(500_000)) for key in range(3))
        assert is_checkpointing_after(0, b"")


def test_a_log_is_not_compared_with_a_state_that_is_missing_its_end(
    due: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(due, "_try_checkpoint", lambda: None)
    due.disk.top = Position(9, 9)  # as if it had just been written
    due.checkpoint_if_due()
    assert not due._is_checkpointing


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("saved_at", [None, 50, 299])
def test_a_citizen_starts_without_its_whole_log_in_memory(
    saved_at: int | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(persistence.Disk, "is_due", False)
    monkeypatch.setattr(persistence.Disk, "_run_background", lambda _: None)
    identity = Identity("founder", "republic", "republic", founder=True)
    limits = Limits(log_bytes=10**6, queue_bytes=10**6, stream_bytes=10**6)
    options = Settings(storage=str(tmp_path), storage_sync=False, limits=limits), TargetSize(1, 1)
    first = CitizenEndpoints(identity, *options)
    for number in range(300):
        calls = [RelayedCall(1, WRITE, encode_open(10**6)), RelayedCall(2, WRITE, bytes(100_000))]
        first.turn("coordinator", 0, seal(calls))
        if number == saved_at:
            first.save()
    before, disk = report_of(first, with_digest=True), first.citizen.persistence.disk
    disk.flush()
    disk.file.close()
    started, identity = [], identity._replace(returns=True)
    assert peak_of(lambda: started.append(CitizenEndpoints(identity, *options))) < 10**7
    after = report_of(started[0], with_digest=True)
    assert (after.sessions, after.digest) == (300, before.digest)
    assert after.log_weight > limits.log_bytes + limits.queue_bytes
    assert started[0].citizen.persistence.disk.log_weight == disk.log_weight


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("stored", [True, False])
def test_only_a_stored_citizen_drops_its_outdated_state_for_a_snapshot(
    stored: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(value_service, "copy_references", lambda replica: replica.objects())
    identity = Identity("founder", "republic", "republic", founder=True)
    settings = Settings(storage=str(tmp_path) if stored else None)
    endpoints = CitizenEndpoints(identity, settings, TargetSize(1, 1))
    endpoints.turn("coordinator", 0)
    citizen, store = endpoints.citizen, ActorStore()
    citizen.state.applied_log.replica._objects._add("group", "actors", store)
    citizen.state.legislator._state.stateful = False
    citizen.snapshots.installer.start = lambda work: None
    endpoints.restore("coordinator", 0, [])
    assert endpoints.testify(None).has_state == bool(store.island.stores) == (not stored)
    assert citizen.large_values.note_references() == {"group": "actors"}
    if stored:
        with pytest.raises(LookupError, match="no state to send"):  # or a backup would be empty
            begin_snapshot(endpoints)


@pytest.mark.usefixtures("cluster")
def test_a_checkpoint_of_a_dropped_state_is_abandoned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would keep that state in memory, alongside the next one."""
    identity = Identity("founder", "republic", "republic", founder=True)
    endpoints = CitizenEndpoints(identity, Settings(storage=str(tmp_path)), TargetSize(1, 1))

    def write(writer: Any, *_: object) -> None:
        writer.write(bytes(PIECE_BYTES))
        endpoints.citizen.state.applied_log.replica = Replica()

    monkeypatch.setattr(pending_checkpoint, "seal_into", write)
    assert endpoints.save() is None
    assert endpoints.pause_writes(0) == PIECE_BYTES


def test_no_other_thread_uses_the_file_while_a_restart_checks_it(voter, monkeypatch):
    """The check of a large file is one long statement, for which APSW lets no thread wait."""
    ended = threading.Event()

    def check_slowly(file):
        file._db.create_scalar_function("pause", lambda: ended.wait(2))
        file._db.execute("SELECT pause()").fetchall()

    voter.add_keys()
    voter.endpoints.save()
    monkeypatch.setattr("paxos_ray.serving.applied_log.end_process", ended.set)
    monkeypatch.setattr(persistence.CitizenFile, "check_structure", check_slowly)
    restarted = voter.restart_from(voter.copy_files())
    assert not ended.is_set()
    assert restarted.digest() == voter.digest()
    until(lambda: not restarted.persistence.disk._has_garbage)


def restarted(directory: Path, by_ray: bool) -> Citizen:
    """Return a stored island's only citizen, restarted by Ray or by a launch."""
    identity = Identity("founder", "republic", "republic", founder=True)
    arguments = Settings(storage=str(directory)), TargetSize(1, 1)
    surroundings = Surroundings("node", "address", None, False, True, lambda _: None)
    if not any(directory.glob("*.citizen")):
        first = Citizen(identity, *arguments, surroundings=surroundings)
        first.persistence.disk.flush()
        first.persistence.close()
    surroundings = surroundings._replace(was_restarted=by_ray)
    return Citizen(identity._replace(returns=not by_ray), *arguments, surroundings=surroundings)


def test_ray_s_restart_fails_on_a_full_disk_but_a_launch_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise Ray would restart the citizen after each write, and nobody would replace it."""
    restarted(tmp_path, by_ray=True).persistence.close()
    monkeypatch.setattr(persistence, "write_problem", lambda _: "No space left on device")
    with pytest.raises(StorageError, match="its disk cannot be written: No space left"):
        restarted(tmp_path, by_ray=True)
    restarted(tmp_path, by_ray=False).persistence.close()


def test_a_restarted_citizen_knows_immediately_that_its_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 40, 1 << 40, 0))
    monkeypatch.setattr("paxos_ray.storage.disk.Disk._maintain", lambda _: None)
    citizen = restarted(tmp_path, by_ray=False)
    assert citizen.persistence.disk.full
    citizen.persistence.close()
