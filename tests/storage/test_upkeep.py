"""The upkeep of a state file: purges, scans, and the totals and the progress of its copies."""

import contextlib
import os
import shutil
from contextlib import closing
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace

import apsw
import pytest

from paxos_ray.machines.stored import file_rows
from paxos_ray.machines.stored.file_rows import key_to_bytes
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage import copy_totals, database, state_copy, state_transaction
from paxos_ray.storage.copy_totals import RowSums, StreamedPartsChecker, WrongTotals
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.page_copy import is_fit_for_pages
from paxos_ray.storage.scan import DamageScan
from paxos_ray.storage.state_copy import (
    END_OF_PARTS,
    CopyPart,
    CopyPosition,
    CopyProgress,
    is_up_to_date,
    parts_in,
    read_part,
)
from paxos_ray.storage.state_file import (
    Damaged,
    SqliteStateFile,
    is_damage,
    is_lack_of_space,
    may_be_damage,
)
from paxos_ray.storage.state_transaction import new_id
from paxos_ray.wire.errors import StorageError
from tests.support.files import open_files


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(state_transaction, "ROWS_PER_STATEMENT", 2)
    with closing(SqliteStateFile(tmp_path / "state", create=True, sync=False)) as file:
        yield file


@pytest.fixture
def tables(file):
    """Two tables with 25 rows each."""
    tables = StoredTables(file, 0)
    for name in "ab":
        for key in range(25):
            tables.open(name)[key] = "value"
    save(tables, b"label")
    return tables


def save(tables, label):
    checkpoint = tables.freeze()
    tables.write(checkpoint, [label])
    tables.finish(checkpoint)


def place(table, key):
    return key_to_bytes(table) + key_to_bytes(key)


def calls_until_done(step):
    return next(count for count in range(1_000) if not step())


def test_a_purge_is_bounded_and_spares_newer_rows_and_needed_marks(file, tables):
    before = file.numbers().last
    assert not (file.has_garbage(None) or file.purge() or file.purge_ranges([]))
    with file.transaction() as transaction:
        transaction.drop(place(2, 0), place(2, 99))
        transaction.clear(place(1, 0), place(1, 3))
        transaction.clear(place(1, 3), place(1, 99))
        transaction.put([(place(1, 20), b"newer")])
    assert file.rows_per_purge == 20
    assert calls_until_done(lambda: file.purge_ranges(transaction.cleared)) == 2
    assert file.has_garbage(before)
    assert calls_until_done(lambda: file.purge(before)) == 2
    assert [file.has_garbage(n) for n in (before, before + 1, before + 2, None)] == [0, 1, 1, 1]
    assert file.purge(before + 1) and file.numbers().purged == before + 1
    assert calls_until_done(file.purge) == 1
    assert file.checked_rows_after(0) == ([(place(1, 20), b"newer")], None)
    assert file.wal_bytes and not file.has_garbage(None)
    file.truncate_wal()
    assert file.wal_bytes == 0


def test_a_copy_starts_over_if_its_source_gets_another_id(file, tables):
    part = read_part(file, CopyPosition(), "donor")
    assert list(parts_in(BytesIO(2 * part.framed() + END_OF_PARTS))) == [part, part]
    assert part.after.sender == "donor"
    assert is_up_to_date(file, part.after) and not is_up_to_date(file, part.before)
    assert read_part(file, part.after, "donor").size == 0
    rows = file.scan(b"", b"\xff", False, 99).rows
    assert part.size == sum(2 * len(key) + len(value) + 40 for key, value in rows)
    file.change_id()
    assert not is_up_to_date(file, part.after)
    assert read_part(file, part.after, "donor").size == part.size


@pytest.mark.parametrize("has_moved_on", [False, True])
def test_a_scan_resumes_after_each_restart(file, tables, monkeypatch, has_moved_on):
    def step_after_restart():
        scan = DamageScan(file, tables.load())
        goes_on = scan.step()
        scan.save()
        return goes_on

    monkeypatch.setattr(file_rows, "PAGE", 10)
    monkeypatch.setattr(state_transaction, "ROWS_PER_STATEMENT", 20)
    assert all(step_after_restart() for _ in range(3 + 2 + 1))
    assert DamageScan(file, tables.load()).ended_at is None
    if has_moved_on:  # the sums so far are those of another checkpoint
        tables.open("b").pop(0)
        save(tables, b"later")
    assert calls_until_done(step_after_restart) == 1 + has_moved_on
    scan = DamageScan(file, tables.load())
    assert scan.ended_at and calls_until_done(scan.step) == calls_until_done(scan.step) == 7
    record = Path(f"{file.path}-scan")
    assert record.stat().st_mode & 0o777 == 0o600
    record.write_bytes(record.read_bytes()[:-1])
    assert DamageScan(file, tables).ended_at is None
    with file.transaction() as transaction:
        transaction.delete([place(2, 24)])
    with pytest.raises(Damaged, match="do not add up") as caught:
        calls_until_done(step_after_restart)
    assert is_damage(caught.value) and not is_lack_of_space(caught.value)


@pytest.mark.parametrize(
    ("key", "value", "fault"),
    [
        (place(1, 0), None, "a lacks 1 of 25 rows"),
        (place(1, 0), b"another hash", "a has outdated rows"),
        (place(2, 99), bytes(16), "b has outdated rows"),
        (place(300, 0), bytes(16), "should be empty has rows"),
    ],
)
def test_wrong_totals_are_named_and_can_be_accepted(file, tables, key, value, fault):
    def check():
        with closing(StreamedPartsChecker()) as parts:
            parts.add(read_part(file, CopyPosition()))
            parts.check()

    with file.transaction() as transaction:
        transaction.delete([key])
        transaction.put([(key, value)] if value else [])
    with pytest.raises(WrongTotals, match=fault):
        check()
    sums = RowSums()
    sums.add_file(file, bool)
    sums.accept(file)
    check()
    assert list(tables.head()) == [b"label"]


def test_a_backup_adds_up_although_its_file_changes_meanwhile(file, tables, monkeypatch):
    monkeypatch.setattr(state_copy, "PART_BYTES", 1_000)
    monkeypatch.setattr(copy_totals, "KEYS_PER_PASS", 3)
    with closing(StreamedPartsChecker()) as parts:
        for _ in range(2):  # the copy begins again
            position = parts.add(read_part(file, CopyPosition())).after
            with pytest.raises(WrongTotals, match="lacks its totals"):
                parts.check()
        rows = tables.open("a")
        for key in (0, 10):
            rows[key] = "other"
            rows.pop(key + 1)
            rows.discard(key + 2, key + 8)
            rows[key + 3] = "again"
            save(tables, b"later")
            while not is_up_to_date(file, position):
                position = parts.add(read_part(file, position)).after
            parts.check()


def test_the_progress_of_a_copy_has_an_estimate_after_two_seconds(monkeypatch):
    def add(now_s, megabytes, after=1):
        clock.monotonic = lambda: now_s
        return progress.add(CopyPart(CopyPosition(last=after), 9, megabytes * 10**6, 10**9, b""))

    clock = SimpleNamespace(monotonic=lambda: 5)
    monkeypatch.setattr(state_copy, "time", clock)
    progress = CopyProgress(100 * 10**6)
    assert add(9, 0) == "100 of about 1,000 MB"
    assert add(20, 100) == "200 of about 1,000 MB, 2 min left"
    assert add(30, 100, after=0) == add(31.9, 0) == "100 of about 1,000 MB"
    assert add(32, 100) == "200 of about 1,000 MB, 8 s left"
    assert add(930, 0) == "200 of about 1,000 MB, 60 min left"
    assert add(999, 900) == "1,100 of about 1,100 MB, 0 s left"


def test_a_file_that_is_rejected_or_closed_is_not_left_open(file, tables, tmp_path):
    shutil.copy(file.path, tmp_path / "copy")
    (tmp_path / "other").write_bytes(b"no database" * 999)
    (tmp_path / "copy").replace(file.path)
    errors = []  # they keep the connections from being collected
    for use in (
        file.change_id,
        lambda: SqliteStateFile(tmp_path / "other"),
        lambda: CitizenFile(tmp_path / "other"),
    ):
        with pytest.raises(StorageError) as caught:
            use()
        errors.append(caught)
    file.close()
    assert not open_files(tmp_path)


def test_a_purge_gets_past_newer_rows_and_nothing_reads_the_older_ones(file, tables):
    newer = [(place(1, key), b"") for key in range(5)]
    with file.transaction() as transaction:
        transaction.clear(b"", b"\xff")
        transaction.put(newer)
    assert file.checked_rows_after(0) == ([], 7)
    assert list(file.verified_rows(bool)) == newer and not is_fit_for_pages(file)
    assert [file.purge() for _ in range(4)] == [True, True, True, False]
    assert is_fit_for_pages(file)


@pytest.mark.parametrize(("head", "kept"), [([], 4), ([b"head"], 0)])
def test_only_a_file_without_a_head_commits_in_parts(file, monkeypatch, head, kept):
    monkeypatch.setattr(state_transaction, "FIRST_COMMIT_BYTES", 6)
    with file.transaction() as transaction:
        transaction.set_head(head)
    with contextlib.suppress(KeyboardInterrupt), file.transaction() as transaction:
        for key in range(5):
            transaction.put([(b"%03d" % key, b"abc")])
        raise KeyboardInterrupt
    assert len(file.scan(b"", b"\xff", False, 9).rows) == kept


def test_a_journal_has_one_transaction_and_is_put_back_if_it_is_deleted(file, tables):
    journal = Path(f"{file.path}-wal")
    file.change_id()
    size = file.wal_bytes
    journal.unlink()
    with file.transaction() as transaction:
        transaction.numbers = transaction.numbers._replace(id=new_id())
        journal.unlink()
    assert file.wal_bytes == size
    journal.unlink()
    file.truncate_wal()
    assert journal.read_bytes() == b""
    file.close()
    assert sorted(os.listdir(file.path.parent)) == ["state", "state-sums"] and file.wal_bytes == 0


def test_each_use_notices_an_earlier_copy_in_place_of_the_file(file, tables):
    file.truncate_wal()
    earlier = file.path.read_bytes()
    file.change_id()
    file.truncate_wal()
    file.change_id()
    file.path.write_bytes(earlier)
    for use in (file.numbers, lambda: file.get([b"key"]), file.truncate_wal, file.change_id):
        with pytest.raises(Damaged, match="replaced"):
            use()


def test_an_index_is_sorted_next_to_its_file_and_can_be_interrupted(file, tables, monkeypatch):
    def folders():
        with closing(database.connect()) as db:
            return db.execute("PRAGMA temp_store_directory").fetchall()

    def stop():
        raise LookupError(*folders())

    monkeypatch.setattr(state_transaction, "INSTRUCTIONS_PER_STEP", 50)
    with file.transaction() as transaction:
        transaction.drop_index()
    with pytest.raises(StorageError) as caught, file.transaction() as transaction:
        transaction.build_index(file.path.parent, stop)
    assert (caught.value.__cause__.args, folders()) == (((str(file.path.parent),),), [])


def test_a_scan_saves_its_record_every_ten_seconds(file, tables, monkeypatch):
    now_s = 5
    monkeypatch.setattr("paxos_ray.storage.scan.time", SimpleNamespace(monotonic=lambda: now_s))
    record = Path(f"{file.path}-scan")
    scan = DamageScan(file, tables)
    scan.save()
    for now_s in (14.9, 14.9, 15, 24.9, 26):
        scan.step()
        assert record.exists() == (now_s in (15, 26))
        record.unlink(missing_ok=True)
    file.path.unlink()
    scan.save()
    assert not record.exists()


@pytest.mark.parametrize("cause", [apsw.CorruptError, apsw.NotADBError, apsw.FullError, OSError])
def test_errors_of_sqlite_are_told_apart(file, cause):
    with pytest.raises(StorageError, match="why") as caught, file.connection():
        raise cause("why")
    assert is_lack_of_space(caught.value) == (cause is apsw.FullError)
    assert may_be_damage(caught.value) == (cause in (apsw.CorruptError, apsw.NotADBError))


def test_a_part_is_of_one_moment_although_a_commit_comes_while_it_is_read(file, tables):
    def rows_after(db, number):
        writing.close()
        return SqliteStateFile.rows_after(file, db, number)

    expected = read_part(file, CopyPosition())
    with contextlib.ExitStack() as writing:
        writing.enter_context(file.transaction()).delete([place(1, 0)])
        file.rows_after = rows_after
        assert read_part(file, CopyPosition()) == expected
