"""A citizen whose checkpoints of rows are held up or interrupted. The rows are idempotency keys."""

from __future__ import annotations

import pickle
import shutil
import sqlite3
import threading
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import changed_rows, persistence, state_file
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.machines import Replica, encode_batch, encode_open
from paxos_ray.machines.operations import with_key
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.pairing import WRONG_TOTALS
from paxos_ray.storage.state_file import SqliteTransaction
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import DONE, WRITE, RelayedCall
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Limits, Settings, TargetSize
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000
KEYS_PER_CALL = 20


class OnlyVoter:
    """A citizen in this process. It makes checkpoints only when a test asks for them."""

    def __init__(self, directory, started, returns=False):
        self._directory = directory
        self._started = started
        identity = Identity("founder", "republic", "republic", founder=True, returns=returns)
        settings = Settings(storage=str(directory), limits=Limits(cache_bytes=20_000))
        self.endpoints = CitizenEndpoints(identity, settings, TargetSize(1, 1))
        started.append(self)
        self.state = self.endpoints.citizen.state
        self.persistence = self.endpoints.citizen.persistence
        self.persistence.checkpoint_if_due = lambda: None
        self.calls = 0
        self.results = []
        self._keys = 0
        if not returns:
            self._write(encode_open(DAY_MS))
            until(self.has_answered_all)
            self._session = self.replica.applied

    @property
    def replica(self):
        return self.state.applied_log.replica

    def turn(self, calls=None):
        result = self.endpoints.citizen.take_calls("coordinator", 0, calls)
        self.results += result.results
        return result

    def has_answered_all(self):
        self.turn()
        return len(self.results) == self.calls

    def _write(self, body):
        self.calls += 1
        self.turn(seal([RelayedCall(self.calls, WRITE, body)]))

    def add_keys(self, calls=10):
        for _ in range(calls):
            keys = range(self._keys, self._keys + KEYS_PER_CALL)
            batch = [with_key(("sold", "increment", (1,)), str(key), DAY_MS, b"") for key in keys]
            self._write(encode_batch(self._session, self._keys + 1, self._keys, batch))
            self._keys += KEYS_PER_CALL

    def convert(self):
        self.add_keys()
        self.endpoints.save()
        assert self.replica.is_in_file

    def digest(self):
        found = self.endpoints.portray(True).digest
        assert found is not None
        return found

    @contextmanager
    def held_up(self):
        """The thread of the state file begins no job meanwhile."""
        go_on = threading.Event()
        self.state.state_file.submit(lambda: go_on.wait(SOON_S))
        try:
            yield
        finally:
            go_on.set()

    def copy_files(self):
        """Returns a directory with the files that a kill would leave now."""
        copy = self._directory.with_name(f"{self._directory.name}+")
        with self.persistence.disk._file_lock:
            return shutil.copytree(self._directory, copy, ignore=shutil.ignore_patterns("*-shm"))

    def restart_from(self, directory):
        return OnlyVoter(directory, self._started, returns=True)

    def killed_in_a_checkpoint(self, monkeypatch, owner, name):
        """The citizen that starts after a kill just before the first call of this method."""
        method = getattr(owner, name)
        left = []

        def copy_and_call(*arguments):
            if not left:
                left.append(self.copy_files())
            return method(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(owner, name, copy_and_call)
            self.endpoints.save()
        return self.restart_from(*left)


@pytest.fixture
def voter(tmp_path, monkeypatch):
    monkeypatch.setattr(persistence, "was_restarted", lambda: False)  # this is no actor
    no_ray = SimpleNamespace(get_node_id=lambda: "node", worker=SimpleNamespace(mode=None))
    monkeypatch.setattr("ray.get_runtime_context", lambda: no_ray)
    monkeypatch.setattr("ray.util.get_node_ip_address", lambda: "127.0.0.1")
    monkeypatch.setattr("paxos_ray.citizen.state.own_address", lambda: None)
    started = []
    yield OnlyVoter(tmp_path / "files", started)
    for each in started:
        each.state.state_file.maintain(None).result(SOON_S)


def test_entries_wait_at_the_bound_of_the_changes_and_are_all_answered(voter, monkeypatch):
    bound = 100_000
    monkeypatch.setattr(changed_rows, "MIN_WAIT_BYTES", bound)
    voter.convert()
    del voter.persistence.checkpoint_if_due
    with voter.held_up():
        voter.add_keys(2)
        until(lambda: voter.persistence._changed_rows._frozen_weight is not None)
        voter.add_keys(30)
        applied = voter.replica.applied
        answered = len(voter.results)
        voter.add_keys(5)
        assert voter.replica.applied == applied < voter.state.legislator.top
        assert len(voter.results) == answered
        assert bound / 2 < voter.replica.stored.cache.changed_bytes < 1.2 * bound
        assert voter.turn().wakeup_ms is not None  # or else the replies wait for a heartbeat
    until(voter.has_answered_all)
    expected = [(number + 1, DONE) for number in range(voter.calls)]
    assert [(result.number, result.status) for result in voter.results] == expected
    assert voter.replica.ask("sold", "value", ()).value == (voter.calls - 1) * KEYS_PER_CALL
    until(lambda: not voter.persistence._is_checkpointing)


def test_digests_before_and_behind_a_waiting_checkpoint_are_right(voter, monkeypatch):
    in_memory = Replica()
    in_memory.restore(pickle.loads(pickle.dumps(voter.replica.snapshot())))
    apply = Replica.apply

    def apply_to_both(replica, entry):
        apply(in_memory, entry)
        return apply(replica, entry)

    def begin_digest():
        voter.add_keys(1)
        with voter.state.lock:
            return voter.state.maintenance.digest(voter.replica), in_memory.digests()

    monkeypatch.setattr(Replica, "apply", apply_to_both)
    voter.convert()
    with voter.held_up():
        digests = [begin_digest()]
        voter.add_keys(1)
        with voter.state.lock:
            position = voter.replica.applied
            checkpoint = voter.persistence._begin_checkpoint(voter.replica)
        digests.append(begin_digest())
        voter.add_keys(1)
    assert checkpoint() == position
    for future, expected in digests:
        assert future.result(SOON_S).parts == expected


def test_a_restart_adopts_the_checkpoint_whose_rows_were_committed(voter, monkeypatch):
    voter.convert()
    voter.add_keys()
    restarted = voter.killed_in_a_checkpoint(monkeypatch, Disk, "adopt")
    assert restarted.persistence.disk.checkpoint == voter.replica.applied
    assert restarted.digest() == voter.digest()


def test_a_restart_ignores_the_checkpoint_whose_rows_were_not_committed(voter, monkeypatch):
    voter.convert()
    converted = voter.replica.applied
    voter.add_keys()
    restarted = voter.killed_in_a_checkpoint(monkeypatch, SqliteTransaction, "set_head")
    assert restarted.persistence.disk.checkpoint == converted
    assert restarted.digest() == voter.digest()


@pytest.mark.parametrize(
    "step", [(SqliteTransaction, "put"), (Disk, "adopt")], ids=["put", "adopt"]
)
def test_a_conversion_that_was_killed_begins_again(voter, monkeypatch, step):
    whole = voter.endpoints.save()
    voter.add_keys()
    restarted = voter.killed_in_a_checkpoint(monkeypatch, *step)
    assert restarted.persistence.disk.checkpoint == whole
    assert not restarted.replica.is_in_file
    assert restarted.digest() == voter.digest()
    restarted.endpoints.save()
    converted = restarted.restart_from(restarted.copy_files())
    assert converted.replica.is_in_file
    assert converted.digest() == voter.digest()


def test_a_conversion_that_fills_the_disk_leaves_the_old_file_usable(voter, monkeypatch):
    monkeypatch.setattr(changed_rows, "_NO_ROOM_PAUSE_S", 0)
    whole = voter.endpoints.save()
    voter.add_keys()
    before = voter.digest()
    with monkeypatch.context() as patch:
        patch.setattr(state_file, "usable_bytes", lambda _: -1)
        assert voter.endpoints.save() is None
    assert not voter.state.state_file.path.exists()
    restarted = voter.restart_from(voter.copy_files())
    assert restarted.persistence.disk.checkpoint == whole
    assert restarted.digest() == voter.digest() == before
    voter.endpoints.save()
    assert voter.replica.is_in_file
    assert voter.digest() == before


def test_a_checkpoint_needs_room_to_write_its_journal_into_the_file(voter, monkeypatch):
    voter.add_keys()
    voter.endpoints.save()
    voter.add_keys()
    monkeypatch.setattr(state_file, "usable_bytes", lambda _: 1_000)
    monkeypatch.setattr(state_file.SqliteStateFile, "wal_bytes", 1_001)
    assert voter.endpoints.save() is None
    monkeypatch.setattr(state_file.SqliteStateFile, "wal_bytes", 1_000)
    assert voter.endpoints.save() is not None


@pytest.mark.may_log("this citizen ends for good")
def test_the_scan_ends_a_citizen_that_lacks_a_row(voter, monkeypatch):
    voter.convert()
    directory = voter.copy_files()
    with closing(sqlite3.connect(directory / voter.state.state_file.path.name)) as db, db:
        db.execute("DELETE FROM row WHERE number = (SELECT max(number) FROM row)")
    ended = threading.Event()
    monkeypatch.setattr(state_file, "end_process", ended.set)
    monkeypatch.setattr(state_file, "_FIRST_SCRUB_S", 0)
    monkeypatch.setattr(state_file, "SCRUB_SHARE", 1)
    damaged = voter.restart_from(directory)
    assert ended.wait(SOON_S)
    with pytest.raises(StorageError, match=WRONG_TOTALS):
        damaged.restart_from(damaged.copy_files())
