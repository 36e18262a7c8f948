"""What a citizen finds in its files after a restart: its log, its outcomes and its state file."""

import copy
import errno
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from paxos_ray.core.log import ENTRY_HEFT, NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.machines.stored.file_rows import key_to_bytes
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage import database, kept_log, page_sums, wal
from paxos_ray.storage.applied import AppliedRecord, record_path
from paxos_ray.storage.event_file import EventFile
from paxos_ray.storage.file import LABEL, CitizenFile, decode_options, size_on_disk
from paxos_ray.storage.inventory import citizen_paths, describe_file
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.kept_log import KeptLog
from paxos_ray.storage.large_values import folder_of
from paxos_ray.storage.listing import fault
from paxos_ray.storage.pairing import (
    check_if_suspect,
    check_pair,
    check_rows,
    finish_checkpoint,
    forget_damage,
    new_label,
    note_suspicion,
    state_path,
)
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.storage.wal import WalGuard, rewrite_wal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.settings import Settings, TargetSize
from tests.simulator.world.file_contents import FileContents
from tests.storage.archives import entries
from tests.storage.formats import drop_expected_pages
from tests.support.files import GOVERNED, open_files, store

TOP = Position(3, 9)
TARGET = TargetSize(3, 3)


@pytest.fixture
def file(tmp_path):
    with closing(CitizenFile(store(tmp_path, "shop", "a", entries=9), sync=False)) as file:
        file.read()
        yield file


def checkpoint(file, at, label=None):
    number = file.begin_checkpoint()
    file.add_piece(number, 0, b"state")
    if label:
        file.add_piece(number, LABEL, label)
    return number, at


def first_after_dropping(file):
    while file.drop_entries():
        pass
    return file.read().entries[0].position.entry


def test_a_file_counts_its_starts_and_keeps_the_newest_options(file):
    assert [file.start_again().starts for _ in range(2)] == [1, 2]
    assert decode_options(file.owner().about) is None
    for launch, kept in ("bb", "ab", "cc"):
        file.store_options(Settings(launch=launch), TARGET)
        assert decode_options(file.owner().about) == (Settings(launch=kept), TARGET)


def test_a_long_log_is_read_from_its_tail(file):
    entries = file.read().entries
    weight = ENTRY_HEFT + len(b"body")
    assert [file.place_of_tail(each) for each in (1, weight, weight + 1, 8 * weight)] == [
        7,
        7,
        6,
        0,
    ]
    tail = file.read(7)
    assert (tail.entries, tail.government, tail.top) == (entries[6:], entries[0].body, TOP)
    assert tuple(file.entries_before(7, entries[1].position)) == entries[2:6]
    assert not list(file.entries_before(7, TOP))


def test_entries_go_in_batches_up_to_the_checkpoint_and_the_trim_point(file, monkeypatch):
    assert file.has_state() and not file.drop_entries()
    file.release_entries(Position(3, 1))
    assert first_after_dropping(file) == 1 and not file.has_state()
    assert file.adopt(*checkpoint(file, Position(3, 0)), TOP)
    assert file.adopt(*checkpoint(file, Position(3, 6)), Position(3, 2))
    assert first_after_dropping(file) == 2 and file.has_state()
    assert not file.adopt(*checkpoint(file, Position(3, 0)), TOP)
    file.release_entries(TOP)
    for batch_bytes, first in ((0, 3), (8, 5), (99, 6)):
        monkeypatch.setattr("paxos_ray.storage.file._DELETE_BATCH_BYTES", batch_bytes)
        assert file.drop_entries() and file.read().entries[0].position.entry == first
    assert file.head() == (TOP, TOP, Position(3, 6), (file.read().government,))


def test_accepted_entries_are_extended_replaced_and_committed(file):
    log = file.read().entries
    a, b, c = entries(10, 12, government=3)
    other = b._replace(body=b"other")
    government = log[0].body.model_copy(update={"position": Position(4, 0)})
    change = Entry(government.position, c.position, 2_000, government)
    low, high = Ballot(3, "a"), Ballot(4, "b")
    model = FileContents()
    assert model.kept("r", "cookie", 1) is None and not model.stateful
    model.write(DiskChange(1, None, log, TOP, None, low))
    for committed, register, promised in (
        ((), Register(low, (a,)), low),
        ((), Register(low, (a, b)), low),
        ((a,), Register(low, (b,)), low),
        ((), Register(low, (b, c)), high),
        ((), Register(high, (other,)), high),
        ((other, c), Register(high, (change,)), high),
        ((change,), None, high),
    ):
        written = DiskChange(1, None, committed, NOTHING, register, promised)
        file.write([written])
        model.write(written)
        log += committed
        # Reading with the file itself would replace the entries that it compares by identity.
        assert copy.copy(file).read() == (model.start, log, register, promised, None)
        assert (model.register, model.promised, model.stateful) == (register, promised, True)
        pending = (government,) if register and change in register.entries else ()
        assert file.head().governments == (model.government, *pending)
    for at in (a.position, change.position, TOP):
        model.save(at, b"state", change.position)
        file.adopt(*checkpoint(file, at), change.position)
        first_after_dropping(file)
        assert file.read() == (model.start, tuple(model.entries), None, high, model.reflected)
        assert model.stateful


def test_all_files_of_a_citizen_are_private_and_go_with_it(file):
    record = AppliedRecord(file.path, synced=True)
    EventFile(file.path).add([], [])
    write_rows(file, b"label")
    for _ in range(2):
        assert {path.stat().st_mode & 0o777 for path in file.path.parent.iterdir()} == {0o600}
        record.drop_before(0)
    SqliteStateFile.delete(state_path(file.path))
    SqliteStateFile.delete(state_path(file.path))
    assert not list(file.path.parent.glob("*-state*"))
    folder_of(file.path).mkdir()
    file.delete()
    assert not list(file.path.parent.iterdir())


def test_outcomes_outlast_a_torn_record_and_end_with_a_checkpoint(tmp_path):
    def numbers():
        return [position.entry for position, _ in record.outcomes()]

    path = tmp_path / "a.citizen"
    failed = {(0, "stock", "take"): (1, b"error")}
    for number, entry in enumerate(entries(1, 3), 1):
        record = AppliedRecord(path, synced=True)
        record.append(entry, {})
        with record_path(path).open("ab") as torn:
            torn.write(b"torn")
        assert AppliedRecord(path, synced=True).last == record.last
        assert len(numbers()) == number
    descriptors = len(open_files(tmp_path))
    for entry in entries(4, 5):
        offset = record.last
        record.append(entry, failed)
        record.drop_before(offset)
        assert numbers() == [entry.position.entry - 1, entry.position.entry]
    assert list(record.outcomes().values()) == [failed, failed]
    assert len(open_files(tmp_path)) == descriptors
    with pytest.raises(StorageError, match="applied: No such file"):
        AppliedRecord(tmp_path / "missing" / "a.citizen", synced=True)


def test_a_file_that_is_missing_an_applied_entry_is_rejected_if_that_was_synced(file):
    last, lost = entries(9, 10, government=3)
    AppliedRecord(file.path, synced=True).append(last, {})
    AppliedRecord(file.path, synced=False).append(lost, {})
    assert file.damage() is None
    AppliedRecord(file.path, synced=True).append(lost, {})
    assert "had applied 3/10" in file.damage()


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_check_finds_a_gap_in_the_log(file, is_accepted):
    late = tuple(entries(11, 11, government=3))
    register = Register(Ballot(3, "a"), late) if is_accepted else None
    file.write([DiskChange(1, None, () if is_accepted else late, TOP, register, Ballot(3, "a"))])
    file.close()
    assert fault(str(file.path)) == "entries are missing between 3/9 and 3/11"


def write_rows(file, label, loses_row=False):
    """Give a citizen a new state file."""
    path = state_path(file.path)
    SqliteStateFile.delete(path)
    with closing(SqliteStateFile(path, create=True, sync=False)) as state_file:
        tables = StoredTables(state_file, 0)
        for key in "ab":
            tables.open("table")[key] = "value"
        tables.write(tables.freeze(), [label])
        if loses_row:
            with state_file.transaction() as transaction:
                transaction.delete([key_to_bytes(1) + key_to_bytes("a")])


def test_a_checkpoint_counts_as_soon_as_the_state_file_has_its_label(file):
    old, new = new_label(GOVERNED), new_label(TOP)
    first = checkpoint(file, GOVERNED, old)
    assert check_pair(file) is None
    file.adopt(*first, NOTHING)
    with pytest.raises(StorageError, match="state cannot be used: there is no such file"):
        check_pair(file)
    checkpoint(file, TOP, new)
    for label, position in ((old, GOVERNED), (new, TOP)):
        write_rows(file, label)
        finish_checkpoint(file)
        assert (file.head().checkpoint, check_pair(file)) == (position, None)
    assert list(file.pieces()) == [b"state"]
    write_rows(file, old)
    file.close()
    assert "another moment" in describe_file(file.path).problem
    assert "another moment" in fault(str(file.path))


def test_a_failed_read_condemns_a_state_file_only_if_a_check_fails_too(file):
    label = new_label(TOP)
    file.adopt(*checkpoint(file, TOP, label), NOTHING)
    write_rows(file, label)
    note_suspicion(file.path)
    check_if_suspect(file)
    write_rows(file, label, loses_row=True)
    check_if_suspect(file)  # the suspicion has ended, so nothing is read
    note_suspicion(file.path)
    with pytest.raises(StorageError, match="do not add up"):
        check_if_suspect(file)
    with pytest.raises(StorageError, match="To try it again, delete"):
        check_pair(file)
    forget_damage(file.path)
    assert check_pair(file) is None


def test_a_deleted_journal_is_put_back_and_a_replaced_one_is_rejected(tmp_path):
    database, journal = tmp_path / "a", tmp_path / "a-wal"
    database.touch()
    (tmp_path / "a-spare").write_text("of an earlier process")
    guard = WalGuard(database)
    guard.check()
    journal.write_text("commits")
    assert not guard.is_active
    guard.begin()
    journal.unlink()
    guard.check()
    assert guard.is_active and journal.read_text() == "commits"
    journal.unlink()
    journal.touch()
    with pytest.raises(StorageError, match="deleted or replaced"):
        guard.check()
    guard.end()
    guard.check()
    assert sorted(tmp_path.iterdir()) == [database, journal]


def test_each_kind_of_write_puts_a_deleted_journal_back(file):
    journal = Path(f"{file.path}-wal")
    for write in (
        lambda: file.write([DiskChange(1, None, (), TOP, None, Ballot(4, "b"))]),
        file.start_again,
        lambda: file.add_piece(1, 0, b"state"),
        lambda: file.adopt(1, TOP, TOP),
    ):
        journal.unlink()
        write()
        assert journal.stat().st_size
    file.truncate_wal()
    assert not journal.stat().st_size
    assert size_on_disk(file.path) == file.path.stat().st_size


def test_the_journal_of_an_earlier_process_is_synced_unless_the_disk_is_full(tmp_path, monkeypatch):
    def sync(path):
        assert path.read_bytes() == b"commits"
        raise OSError(errors.pop(), "the sync has failed")

    errors = [errno.EIO, errno.ENOSPC]
    monkeypatch.setattr(wal, "sync_to_disk", sync)
    rewrite_wal(tmp_path / "a")
    (tmp_path / "a-wal").write_bytes(b"commits")
    rewrite_wal(tmp_path / "a")
    with pytest.raises(OSError, match="the sync has failed"):
        rewrite_wal(tmp_path / "a")


@pytest.mark.parametrize("at", [NOTHING, TOP, Position(3, 10)])
def test_a_check_wants_the_checkpoint_within_the_log(file, at):
    assert file.adopt(*checkpoint(file, at), NOTHING)
    file.close()
    problem = "the log does not continue the checkpoint at 3/10" if at > TOP else None
    assert fault(str(file.path)) == problem


@pytest.mark.parametrize(
    ("damage", "read"),
    [
        ("DELETE FROM entry WHERE place = 3", lambda file: list(file.entries_before(7, NOTHING))),
        ("UPDATE piece SET sum = sum + 1", CitizenFile.labels),
        ("UPDATE piece SET sum = sum - 1", CitizenFile.labels),
        ("UPDATE piece SET sum = sum + 1", lambda file: list(file.pieces())),
        ("UPDATE piece SET sum = sum - 1", lambda file: list(file.pieces())),
    ],
)
def test_each_reader_notices_damaged_rows(file, damage, read):
    file.adopt(*checkpoint(file, TOP, b"label"), NOTHING)
    file._db.execute(damage)
    with pytest.raises(StorageError, match="is damaged"):
        read(file)


@pytest.mark.parametrize("damage", ["UPDATE numbers SET last = 1", "UPDATE row SET sum = 0"])
def test_a_check_names_the_state_file_if_that_is_damaged(file, damage):
    file.adopt(*checkpoint(file, TOP, b"label"), NOTHING)
    write_rows(file, b"label")
    with closing(database.connect(state_path(file.path))) as db:
        db.execute(damage)
    drop_expected_pages(state_path(file.path))
    with pytest.raises(StorageError, match=r"-state cannot be used: (the numbers|a row) of"):
        check_rows(file)


def test_an_earlier_file_gets_the_checksums_of_its_pages_once(tmp_path, monkeypatch):
    def copy_pages(*databases):
        copies.append(real(*databases))

    copies = []
    real = page_sums._copy_pages
    monkeypatch.setattr(page_sums, "_copy_pages", copy_pages)
    shutil.copytree(Path(__file__).parents[1] / "released/state-file-1/stored", tmp_path / "shop")
    (path,) = citizen_paths(tmp_path / "shop")
    for _ in range(2):
        with closing(CitizenFile(path)) as own, closing(SqliteStateFile(state_path(path))) as rows:
            for _ in range(2):
                own.add_page_sums()
                rows.add_page_sums(bool)
                rows.change_id()
                assert len(copies) == 4, "each file goes into memory and back"
    assert fault(str(path)) is None


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_kept_log_that_is_cleared_has_no_entries_left(tmp_path, is_restart):
    kept = KeptLog(tmp_path / "a.citizen", absence_bytes=100_000)
    kept.set_limit(1_000_010)
    first, second, third = entries(1, 3)
    for entry, write in ((first, kept.flush), (second, kept.write), (third, bool)):
        kept.add([entry])
        write()
    assert kept.path.stat().st_mode & 0o777 == 0o600
    if is_restart:
        kept.set_limit(1_000_000)
        kept.resume([third])
    else:
        kept.clear()
    assert not any(kept.after(entry.previous) for entry in (first, second, third))
    assert not (os.listdir(tmp_path) or open_files(tmp_path))


def test_each_batch_of_a_kept_log_is_filled(tmp_path, monkeypatch):
    monkeypatch.setattr(kept_log, "BATCH_BYTES", 3 * (ENTRY_HEFT + len(b"entry 1")))
    kept = KeptLog(tmp_path / "a.citizen", absence_bytes=0)
    kept.set_limit(1_000_000)
    kept.add(entries(1, 8))
    assert [len(kept.after(Position(1, number))) for number in (0, 3, 6)] == [3, 3, 2]
    kept.clear()
