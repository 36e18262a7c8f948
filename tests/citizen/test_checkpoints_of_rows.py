"""A citizen whose checkpoints of rows are held up or interrupted. The rows are idempotency keys."""

import pickle
import threading
from contextlib import closing

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import pending_checkpoint, state_file
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.database import connect
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.pairing import WRONG_TOTALS
from paxos_ray.storage.state_file import SqliteTransaction
from paxos_ray.wire.messages import DONE
from tests.citizen.only_voter import KEYS_PER_CALL
from tests.storage.formats import drop_expected_pages
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def test_entries_wait_at_the_change_limit_and_all_get_a_response(voter, monkeypatch):
    bound = 100_000
    monkeypatch.setattr(pending_checkpoint, "MIN_WAIT_BYTES", bound)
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
def test_a_conversion_that_was_killed_starts_over(voter, monkeypatch, step):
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
    monkeypatch.setattr(pending_checkpoint, "_NO_ROOM_PAUSE_S", 0)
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


def test_a_checkpoint_needs_space_to_write_its_journal_into_the_file(voter, monkeypatch):
    voter.add_keys()
    voter.endpoints.save()
    voter.add_keys()
    monkeypatch.setattr(state_file, "usable_bytes", lambda _: 1_000)
    monkeypatch.setattr(state_file.SqliteStateFile, "wal_bytes", 1_001)
    assert voter.endpoints.save() is None
    monkeypatch.setattr(state_file.SqliteStateFile, "wal_bytes", 1_000)
    assert voter.endpoints.save() is not None


@pytest.mark.may_log("this citizen is stopping permanently")
def test_the_scan_stops_a_citizen_that_is_missing_a_row(voter, monkeypatch):
    voter.convert()
    directory = voter.copy_files()
    with closing(connect(directory / voter.state.state_file.path.name)) as db, db:
        db.execute("DELETE FROM row WHERE number = (SELECT max(number) FROM row)")
    drop_expected_pages(directory / voter.state.state_file.path.name)
    ended = threading.Event()
    monkeypatch.setattr("paxos_ray.serving.applied_log.end_process", ended.set)
    monkeypatch.setattr(state_file, "_FIRST_DAMAGE_SCAN_S", 0)
    monkeypatch.setattr(state_file, "DAMAGE_SCAN_SHARE", 1)
    damaged = voter.restart_from(directory)
    assert ended.wait(SOON_S)
    with pytest.raises(StorageError, match=WRONG_TOTALS):
        damaged.restart_from(damaged.copy_files())
