"""The state file of a citizen that has no actor: after a restore, a kill, and on a full disk."""

import os
import traceback
from contextlib import ExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from paxos_ray import StorageError, TimedOut
from paxos_ray.citizen import (
    incoming_copy,
    pending_checkpoint,
    persistence,
    state_file,
    state_garbage,
)
from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.snapshots.chunks import SnapshotWriter, in_store
from paxos_ray.citizen.snapshots.rows import await_erasures
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.island.restart import start_error
from paxos_ray.machines.operations import Operation, encode_batch, encode_open, with_key
from paxos_ray.machines.stored.tables import Checkpoint, StoredTables
from paxos_ray.storage.disk import Outdated
from paxos_ray.storage.file import size_on_disk
from paxos_ray.storage.pairing import check_pair, note_damage
from paxos_ray.storage.state_copy import END_OF_PARTS, CopyPosition, read_part
from paxos_ray.wire.codec import seal, seal_into
from paxos_ray.wire.messages import WRITE, RelayedCall
from paxos_ray.wire.reports import Identity, InitialState
from paxos_ray.wire.settings import Limits, Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

DAY_MS = 86_400_000
checkpoint_if_due = Persistence.checkpoint_if_due


class Founder:
    """The only citizen of an island. Its rows are idempotency keys."""

    def __init__(self, folder: Path, initial: InitialState | None = None) -> None:
        limits = Limits(cache_bytes=100_000)
        self._options = Settings(storage=str(folder), limits=limits), TargetSize(1, 1)
        self._identity = Identity("founder", "republic", "republic", founder=True)
        self._start(initial)
        if initial is not None:
            self.endpoints.finish_restore()
        self._write(encode_open(DAY_MS))
        self._session = self.replica.applied
        self._calls = 0

    def _start(self, initial: InitialState | None = None) -> None:
        self.endpoints = CitizenEndpoints(self._identity, *self._options, initial)
        self.persistence = self.endpoints.citizen.persistence
        self.replica = self.endpoints.citizen.state.applied_log.replica
        self.state_file = self.endpoints.citizen.state.state_file

    def _write(self, body: bytes) -> None:
        self.endpoints.turn("coordinator", 0, seal([RelayedCall(1, WRITE, body)]))

    def call(self, *operations: Operation) -> None:
        self._write(encode_batch(self._session, self._calls + 1, self._calls, operations))
        self._calls += len(operations)

    def add_keys(self, count: int = 100) -> None:
        increment = "counter", "increment", (1,)
        self.call(*(with_key(increment, os.urandom(100).hex(), DAY_MS, b"") for _ in range(count)))

    def save(self) -> bool:
        return self.persistence._try_checkpoint() is not None

    def as_backup(self) -> InitialState:
        writer = SnapshotWriter(NO_SECRET)
        writer.write(read_part(self.state_file.file, CopyPosition()).framed() + END_OF_PARTS)
        seal_into(writer, self.replica.snapshot())
        writer.finish()
        pieces = in_store(writer.followed_by(()))
        return InitialState(pieces, (), 1_000_000, restoring=True, has_rows=True)


@pytest.fixture
def founder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Founder:
    """It has enough rows for a state file, but makes a checkpoint only when it is told to."""
    monkeypatch.setattr(Persistence, "checkpoint_if_due", lambda _: None)
    founder = Founder(tmp_path / "first")
    founder.add_keys()
    return founder


def test_a_restored_citizen_purges_its_state_file(
    founder: Founder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state_garbage, "KEEP_MARKS_S", 0.0)
    monkeypatch.setattr(state_garbage, "PURGE_INTERVAL_S", 0.05)
    assert founder.save()
    restored = Founder(tmp_path / "second", founder.as_backup())
    restored.call(("", "retire", ("counter",)))
    assert not restored.replica._objects.keys
    assert restored.save()
    until(lambda: not restored.state_file.file.has_garbage(needed_after=None))


def test_a_checkpoint_without_space_frees_what_it_used(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the disk stays full, and the next checkpoint cannot even write its head."""
    monkeypatch.setattr("paxos_ray.storage.state_file._WRITE_CACHE_KIB", 16)
    assert founder.save()
    founder.add_keys(2_000)
    capacity = founder.state_file.size_bytes + 100_000
    monkeypatch.setattr(state_file, "usable_bytes", lambda path: capacity - size_on_disk(path))
    assert not founder.save()
    assert founder.state_file.size_bytes < capacity


def test_a_checkpoint_without_space_is_not_repeated_immediately(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert founder.save()
    founder.add_keys()
    monkeypatch.setattr(state_file, "usable_bytes", lambda _: -1)
    monkeypatch.setattr(pending_checkpoint, "_NO_ROOM_PAUSE_S", DAY_MS)
    assert not founder.save()
    monkeypatch.setattr(persistence.Disk, "is_due", True)  # as it is with a long log
    monkeypatch.setattr(founder.persistence, "_try_checkpoint", lambda: None)
    checkpoint_if_due(founder.persistence)
    assert not founder.persistence._is_checkpointing


def test_the_file_of_an_interrupted_conversion_leaves_space_for_the_next(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    capacity = 2 * founder.replica.table_bytes
    path = founder.state_file.path
    path.write_bytes(bytes(capacity // 2))
    monkeypatch.setattr(pending_checkpoint, "usable_bytes", lambda _: capacity - size_on_disk(path))
    assert founder.save()
    assert founder.replica.is_in_file


def test_the_damage_of_an_earlier_state_file_is_forgotten(founder: Founder) -> None:
    file = founder.persistence.disk.file
    note_damage(file.path, "a conversion could not read it")
    assert founder.save()
    assert founder.replica.is_in_file
    with founder.persistence.disk._file_lock:
        assert check_pair(file) is None


def test_entries_that_have_waited_for_a_checkpoint_are_applied_in_steps(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Done in one batch, they would hold the lock as long as the wait took, and outgrow the
    cache."""
    citizen = founder.endpoints.citizen
    assert founder.save()
    before = founder.replica.applied
    with monkeypatch.context() as patch:
        patch.setattr(founder.persistence, "_is_checkpointing", True)
        patch.setattr(pending_checkpoint.ChangedRows, "are_too_many", lambda *_: True)
        for _ in range(8):
            founder.call(("counter", "increment", (bytes(600_000),)))
    assert founder.replica.applied == before
    top = citizen.state.legislator.top
    citizen._apply()
    assert before < founder.replica.applied < top
    until(lambda: founder.endpoints.turn("coordinator", 0) and founder.replica.applied >= top)


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_checkpoint_purges_only_rows_that_reads_could_come_across(
    tmp_path: Path, is_dropped: bool
) -> None:
    """A retired group may have millions of them, and writes wait for a slow checkpoint."""
    own = state_file.OwnStateFile(tmp_path / "a.citizen", sync=False, cache_bytes=0)
    tables = own.new_tables()

    def save() -> None:
        checkpoint = tables.freeze()
        own.write(tables, checkpoint, b"label")
        tables.finish(checkpoint)

    for number in range(3_000):
        tables.open("numbers").add(number, (number,))
    save()
    if is_dropped:
        tables.drop("numbers")
    else:
        tables.open("numbers").discard(1, 3_000)
    save()
    assert own.file.has_garbage(needed_after=0) == is_dropped
    own.delete_unused()


def test_entries_do_not_wait_until_a_removed_range_is_purged(tmp_path: Path) -> None:
    own = state_file.OwnStateFile(tmp_path / "a.citizen", sync=False, cache_bytes=0)
    tables = own.new_tables()
    rows = tables.open("group", "items")
    for number in range(15_000):
        rows.add(number, (number,))
    for _ in range(2):
        save_while_entries_wait(own, tables)
        rows.discard(1, 15_000)
    assert own.file.purge_ranges([0, 1 << 60]), "some are left for later"
    assert [key for key, _ in rows.in_file.items(0, 15_000, False)] == [0]


def save_while_entries_wait(own: state_file.OwnStateFile, tables: StoredTables) -> None:
    checkpoint = tables.freeze()
    own.write(tables, checkpoint, b"label", on_step=lambda: True)
    tables.finish(checkpoint)


def rows_in(own: state_file.OwnStateFile, table: str) -> int:
    with own.file.connection() as db:
        return db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


@pytest.mark.parametrize("garbage", ["row", "mark"])
def test_garbage_does_not_pile_up_while_one_checkpoint_follows_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, garbage: str
) -> None:
    monkeypatch.setattr("paxos_ray.storage.state_transaction.ROWS_PER_STATEMENT", 10)
    monkeypatch.setattr(state_garbage, "KEEP_MARKS_S", 0.0)
    own = state_file.OwnStateFile(tmp_path / "a.citizen", sync=False, cache_bytes=0)
    tables = own.new_tables()
    rows = tables.open("items")
    for start in range(0, 10_000, 1_000):
        keys = [key for key, _ in rows.items()] if garbage == "mark" else None
        rows.discard(0, start, keys)
        for number in range(start, start + 1_000):
            rows.add(number, (number,))
        save_while_entries_wait(own, tables)
    assert rows_in(own, garbage) <= 2_000


def test_rows_that_slow_reads_down_are_purged_first_and_without_delay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.storage.state_transaction.ROWS_PER_STATEMENT", 10)
    own = state_file.OwnStateFile(tmp_path / "a.citizen", sync=False, cache_bytes=0)
    tables = own.new_tables()
    for number in range(1_000):
        tables.open("retired").add(number, (number,))
        tables.open("items").add(number, (number,))
    save_while_entries_wait(own, tables)
    tables.drop("retired")
    save_while_entries_wait(own, tables)
    monkeypatch.setattr(own.file, "purge", lambda _: True)  # as with millions of retired rows
    tables.open("items").discard(1, 1_000)
    save_while_entries_wait(own, tables)
    save_while_entries_wait(own, tables)
    assert rows_in(own, "cleared") == 2
    own.maintain(tables)
    until(lambda: rows_in(own, "cleared") == 1)
    own.maintain(None).result()


def test_a_checkpoint_counts_its_steps_and_learns_whether_entries_wait(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert founder.save()
    seen = []

    def write(tables: StoredTables, rows: Checkpoint, label: bytes, on_step) -> None:
        for waits in (True, False):
            founder.persistence.waits_for_rows = waits
            seen.append((on_step(), founder.persistence._changed_rows.steps))
        tables.write(rows, [label])

    monkeypatch.setattr(founder.state_file, "write", write)
    assert founder.save()
    assert seen == [(True, 1), (False, 2)]


def test_a_checkpoint_is_due_after_much_was_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    """That is a small change, but until it is written, each copy of the file has all those rows."""
    monkeypatch.setattr(pending_checkpoint, "_SIZE_CHECK_INTERVAL_S", 0.0)
    disk = SimpleNamespace(log_weight=0, due_weight=0, is_due=False)
    replica = SimpleNamespace(is_in_file=True, stored=None, applied=0)
    changes = pending_checkpoint.ChangedRows(disk, cache_bytes=64 << 20)
    for mib, is_due in ((100, False), (90, False), (80, True)):
        replica.table_bytes = mib << 20
        replica.applied += 1
        assert changes.are_due(replica) == is_due
    changes.begin(replica)
    assert not changes.are_due(replica)


def test_a_checkpoint_is_due_by_the_time_of_its_replay(
    founder: Founder, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert founder.save()
    changes = founder.persistence._changed_rows
    changes.limit_bytes = 1 << 30
    founder.persistence.disk.due_weight = 30_000
    monkeypatch.setattr(pending_checkpoint, "MAX_REPLAY_S", 0.0)
    founder.add_keys(1)
    assert not changes.are_due(founder.replica), "the head outweighs these changes"
    founder.add_keys(300)
    assert changes.are_due(founder.replica)
    changes.begin(founder.replica)
    assert not changes.are_due(founder.replica)


def test_a_multi_step_checkpoint_has_bounded_space_for_new_changes() -> None:
    disk = SimpleNamespace(log_weight=0, due_weight=0)
    replica = SimpleNamespace(is_in_file=True, stored=None, table_bytes=0)
    changes = pending_checkpoint.ChangedRows(disk, cache_bytes=64 << 20)
    changes.begin(replica)
    for steps, mib, must_wait in ((0, 40, True), (2_000, 100, False), (10**6, 130, True)):
        changes.steps, disk.log_weight = steps, mib << 20
        assert changes.are_too_many(replica) == must_wait


@pytest.mark.parametrize("fits", [True, False])
def test_the_space_for_a_copy_includes_space_to_sort_its_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fits: bool
) -> None:
    """Otherwise it would copy all rows, and fail only then."""
    donor = state_file.OwnStateFile(tmp_path / "a.citizen", sync=False, cache_bytes=0)
    tables = donor.new_tables()
    for number in range(10_000):
        tables.open("keys").add(f"{number:0100}", (number,))
    save_while_entries_wait(donor, tables)
    monkeypatch.setattr("paxos_ray.storage.state_copy.PART_BYTES", 1)
    capacity = donor.size_bytes + (1_200_000 if fits else 500_000)
    monkeypatch.setattr(incoming_copy, "usable_bytes", lambda path: capacity - size_on_disk(path))
    own = state_file.OwnStateFile(tmp_path / "b.citizen", sync=False, cache_bytes=0)
    part = read_part(donor.file, own.unfinished_copy())
    with nullcontext() if fits else pytest.raises(StorageError, match="the disk is full"):
        while part.size:
            own.write_part(part)
            part = read_part(donor.file, part.after)
    assert fits or not part.builds_index


def test_a_restore_without_space_for_its_rows_fails_with_a_storage_error(
    founder: Founder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert founder.save()
    backup = founder.as_backup()
    monkeypatch.setattr(incoming_copy, "usable_bytes", lambda _: 1_000)
    with pytest.raises(StorageError, match="the disk is full") as raised:
        Founder(tmp_path / "restored", backup)
    last_line = traceback.format_exception_only(raised.value)[-1]
    assert isinstance(start_error("a citizen", last_line), StorageError)
    assert not list((tmp_path / "restored").glob("*.citizen*"))


def test_a_checkpoint_that_is_outdated_halfway_does_not_stop_the_citizen(tmp_path):
    def stop():
        raise Outdated

    own = OwnStateFile(tmp_path / "own", sync=False, cache_bytes=0)
    tables = own.new_tables()
    table = tables.open("keys")
    for key in range(2_000):
        table.add(key, (bytes(100),))
    with pytest.raises(Outdated):
        own.write(tables, tables.freeze(), b"label", on_step=stop)
    own.file.close()


@pytest.mark.parametrize("has_room", [True, False])
def test_a_backup_waits_for_an_erasure_and_its_donor_does_not(founder, has_room):
    def erase():
        founder.add_keys(1)
        founder.replica._objects.messages.erased_at = founder.replica.applied
        return founder.replica.applied

    assert founder.save()
    first = erase()
    disk = founder.persistence.disk
    if not has_room:
        founder.persistence._changed_rows._paused_until = float("inf")
    answers = []

    def ask(question):
        if len(answers) == 3:
            slow_disk.close()
        answers.append(founder.endpoints._requests.answer(question))
        erase()  # the backup does not wait for later ones
        return answers[-1]

    outcome = nullcontext() if has_room else pytest.raises(StorageError, match="erased actors")
    with outcome, ExitStack() as slow_disk:
        slow_disk.enter_context(disk.checkpoint_lock)
        await_erasures(ask)
    assert set(answers) - {None} == {(first.government, first.entry, has_room)}
    assert (disk.checkpoint >= first) == has_room


def test_a_backup_fails_if_an_erasure_is_not_written_in_time(monkeypatch):
    monkeypatch.setattr("paxos_ray.citizen.snapshots.rows.STALL_S", 0)
    with pytest.raises(TimedOut, match="erased actors"):
        await_erasures(lambda _: (1, 7, True))
