"""Tables in a real state file against `Pages`, with checkpoints, copies and reopening between any
two operations; and damaged files."""

import pickle
import shutil
import threading
from contextlib import closing, contextmanager
from itertools import count, islice
from random import Random

import apsw
import pytest

from paxos_ray import StorageError
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.machines.stored.tables import Outdated, StoredTables
from paxos_ray.machines.values.digest import hash_entry, run_steps
from paxos_ray.storage import copy_totals, state_copy, state_file, state_transaction
from paxos_ray.storage.copy_totals import RowSums, StreamedPartsChecker, WrongTotals
from paxos_ray.storage.database import connect
from paxos_ray.storage.state_copy import is_up_to_date, position_of, read_part, write_part
from paxos_ray.storage.state_file import SqliteStateFile
from tests.core.harness import plant
from tests.storage.formats import drop_expected_pages, without_page_sums

NAMES = "a", "a\0", "\ud800"
SEEDS = range(12)


class Killed(BaseException):
    pass


class Trial:
    """Random operations on two tables. `saved` is what the last written checkpoint has."""

    def __init__(self, seed, folder):
        self.random = Random(seed)
        self.paths = (folder / f"{seed} ?%{number}.state" for number in count())
        self.file = self.new_file()
        self.copy = self.new_file()
        self.saved = {"one": Pages(), "other": Pages()}
        self.saved_head = []
        self.copies = 0
        self.passing = StreamedPartsChecker()
        self.sums = None
        self.reopen()

    def new_file(self):
        return SqliteStateFile(next(self.paths), create=True, sync=False)

    def run(self, steps):
        weights = {self.put: 40, self.pop: 14, self.take_first: 3, self.discard: 2, self.read: 10}
        weights |= {self.checkpoint: 14, self.copy_part: 12, self.purge: 4, self.totals: 2}
        weights |= {self.reopen: 0.7, self.drop: 0.1, self.look_for_damage: 6}
        try:
            for operation in self.random.choices(list(weights), list(weights.values()), k=steps):
                self.name = self.random.choice(list(self.expected))
                operation()
        finally:
            self.file.close()
            self.copy.close()
            self.passing.close()

    @property
    def both(self):
        rows = self.tables.open(self.name)
        rows.hasher = hash_entry
        return rows, self.expected[self.name]

    def key(self):
        return self.random.choice(NAMES), self.random.randrange(-3, 25)

    def bound(self):
        return self.key()[: self.random.choice((1, 2, 2, 2))]

    def put(self):
        rows, expected = self.both
        key = self.key()
        value = (self.random.random(),)
        if key not in expected and self.random.random() < 0.5:
            rows.add(key, value)
            expected[key] = value
        else:
            assert rows.swap(key, value) == expected.swap(key, value)

    def pop(self):
        rows, expected = self.both
        key = self.key()
        assert rows.pop(key, None) == expected.pop(key, None)

    def take_first(self):
        rows, expected = self.both
        for _ in range(min(len(expected), self.random.choice((1, 1, 3, 20)))):
            assert rows.first() == expected.first()
            key, _ = expected.first()
            assert rows.pop(key) == expected.pop(key)
        if expected:
            assert rows.first() == expected.first()

    def discard(self):
        rows, expected = self.both
        bounds = self.bound(), self.bound()
        rows.discard(*bounds)
        expected.discard(*bounds)

    def drop(self):
        self.tables.drop(self.name)
        self.expected[self.name] = Pages()

    def read(self):
        rows, expected = self.both
        key = self.key()
        assert rows.get(key) == expected.get(key)
        start, end = (self.random.choice((None, self.bound())) for _ in range(2))
        arguments = start, end, self.random.random() < 0.3
        most = self.random.choice((1, 100))
        assert list(islice(rows.items(*arguments), most)) == list(expected.items(*arguments))[:most]

    def totals(self):
        rows, expected = self.both
        steps = self.tables.totalling(rows)
        totals = len(expected), run_steps(expected.summing(hash_entry))
        self.put()
        assert run_steps(steps) == totals

    def look_for_damage(self):
        try:
            next(self.damage)
        except StopIteration as done:
            assert done.value == []  # noqa: PT017 - it is a result
            self.damage = self.tables.damage()

    def checkpoint(self):
        next(self.checkpoints)

    def checkpointing(self):
        while True:
            checkpoint = self.tables.freeze()
            frozen = {name: pages.copy() for name, pages in self.expected.items()}
            head = [self.random.randbytes(3), b""]
            yield
            if not self.tables.is_in_file:
                with self.file.transaction() as transaction:
                    transaction.empty()
                    transaction.set_head([])
            try:
                self.tables.write(checkpoint, self.pieces_of(head))
            except Killed:
                self.tables.give_up()
            else:
                self.saved = frozen
                self.saved_head = head
                if not self.tables.is_in_file:
                    self.tables.finish(checkpoint)
                yield
                if self.random.random() < 0.9:
                    self.tables.finish(checkpoint)
            yield

    def pieces_of(self, head):
        yield from head
        if self.random.random() < 0.1:
            raise Killed

    def purge(self):
        self.file.purge(self.random.choice((None, position_of(self.copy).last)))
        self.copy.purge()

    def reopen(self):
        for file in (self.file, self.copy):
            file.close()
        self.file = SqliteStateFile(self.file.path, sync=False)
        self.copy = SqliteStateFile(self.copy.path, sync=False)
        self.tables = StoredTables(self.file, self.random.choice((0, 3_000, 1 << 20)))
        self.expected = {name: pages.copy() for name, pages in self.saved.items()}
        self.checkpoints = self.checkpointing()
        self.damage = self.tables.damage()
        if self.saved_head:
            self.check_saved(self.tables.load())
            assert list(self.tables.head()) == self.saved_head

    def check_saved(self, tables):
        for name, pages in self.saved.items():
            assert len(tables.open(name)) == len(pages)
            assert list(tables.open(name).items()) == list(pages.items())

    def copy_part(self):
        if not self.tables.is_in_file:
            return
        position = position_of(self.copy)
        if not is_up_to_date(self.file, position):
            part = self.passing.add(read_part(self.file, position))
            if 0 < part.before.last >= part.before.began:
                self.sums.add_part(self.copy, part)
            write_part(self.copy, part)
            if part.builds_index:
                self.sums = RowSums()
                self.sums.add_file(self.copy, bool)
            return
        self.check_saved(StoredTables(self.copy, 0).load())
        self.passing.check()
        self.sums.check(next(self.copy.head()))
        completed = StoredTables(self.copy, 0).load(
            pickle.loads(pickle.dumps(self.tables.pending()))
        )
        for name, pages in self.expected.items():
            assert list(completed.open(name).items()) == list(pages.items())
            completed.open(name).hasher = hash_entry
        self.copies += 1
        if self.random.random() < 0.3:  # the citizen goes on with the copy
            with self.copy.transaction() as transaction:
                transaction.end_copy()
            self.saved_head = list(completed.head())
            self.file, self.copy = self.copy, self.file
            self.tables = completed
            self.checkpoints = self.checkpointing()
            self.damage = self.tables.damage()


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(state_transaction, "ROWS_PER_STATEMENT", 5)
    monkeypatch.setattr(state_file, "READ_BYTES", 200)
    monkeypatch.setattr(state_transaction, "FIRST_COMMIT_BYTES", 100)
    monkeypatch.setattr(state_file, "_PURGES_PER_TRANSACTION", 1)
    monkeypatch.setattr(state_copy, "PART_BYTES", 700)
    monkeypatch.setattr(copy_totals, "KEYS_PER_PASS", 100)


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize(
    "seed", [*SEEDS[:3], *(pytest.param(seed, marks=pytest.mark.slow) for seed in SEEDS[3:])]
)
def test_a_table_in_a_file_behaves_as_one_in_memory(seed, tmp_path):
    trial = Trial(seed, tmp_path)
    trial.run(2_000)
    assert trial.copies > 1


BUGS = {
    "a deletion leaves no mark": (
        state_file.SqliteTransaction,
        "delete",
        "for number, key in numbered]",
        "for number, key in ()]",
    ),
    "a removed range leaves no mark": (
        state_file.SqliteTransaction,
        "drop",
        "[(number, start, end)]",
        "[]",
    ),
    "a lost mark goes unnoticed": (
        state_file.SqliteTransaction,
        "purge_marks",
        "purged=last",
        "purged=0",
    ),
    "purging deletes later rows": (
        state_file.SqliteTransaction,
        "_delete_some",
        "else rest, number)",
        "else rest, 1 << 60)",
    ),
    "a large range stays until it is purged": (
        state_file.SqliteTransaction,
        "remove",
        "[(number, start, end)]",
        "[(-number, start, end)]",
    ),
}


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug, tmp_path, monkeypatch):
    plant(monkeypatch, *BUGS[bug])

    def run_all():
        for seed in SEEDS:
            Trial(seed, tmp_path).run(2_000)

    with pytest.raises((AssertionError, WrongTotals)):
        run_all()


def save(tables, head=(b"head", b"more")):
    checkpoint = tables.freeze()
    tables.write(checkpoint, head)
    tables.finish(checkpoint)


@pytest.fixture
def path(tmp_path):
    """Of a file whose table `numbers` has 3,000 rows."""
    with closing(SqliteStateFile(tmp_path / "state", create=True)) as file:
        tables = StoredTables(file, 0)
        for number in range(3_000):
            tables.open("numbers").add(number, (bytes(1_000),))
        save(tables)
    return file.path


def damage(path, statement):
    with closing(connect(path)) as db, db:
        db.execute(statement)
        assert db.changes()
    drop_expected_pages(path)


@pytest.mark.parametrize("change", ["value = zeroblob(30)", "value = NULL", "sum = sum + 1"])
def test_a_damaged_row_is_neither_returned_nor_copied(path, change):
    damage(path, f"UPDATE row SET {change} WHERE number = 8")
    with closing(SqliteStateFile(path)) as file:
        rows = StoredTables(file, 0).load().open("numbers")
        assert rows[6] == (bytes(1_000),)
        with pytest.raises(UnreadableState):
            rows.get(7)
        with pytest.raises(UnreadableState):
            list(rows.items())
        with pytest.raises(StorageError):
            read_part(file, position_of(file))


def test_a_missing_row_is_found(path):
    damage(path, "DELETE FROM row WHERE number = 8")
    with closing(SqliteStateFile(path)) as file:
        assert run_steps(StoredTables(file, 0).load().damage()) == [("numbers",)]


@pytest.mark.parametrize(
    "statement",
    [
        *(
            f"DELETE FROM head WHERE place {which}"
            for which in ("= 0", "= 2", "= 3", "> 1", ">= 0")
        ),
        "UPDATE head SET content = x'00' WHERE place = 1",
    ],
)
def test_a_damaged_head_is_rejected(path, statement):
    damage(path, statement)
    with closing(SqliteStateFile(path)) as file, pytest.raises(StorageError, match="head is dam"):
        list(StoredTables(file, 0).load().head())


def test_a_part_that_does_not_continue_a_copy_is_rejected(path, monkeypatch):
    monkeypatch.setattr(state_copy, "PART_BYTES", 1)
    with (
        closing(SqliteStateFile(path)) as file,
        closing(SqliteStateFile(path.with_name("copy"), create=True)) as copy,
    ):
        for _ in range(2):
            part = read_part(file, position_of(copy), "sender")
            write_part(copy, part)
        with pytest.raises(StorageError, match="does not continue"):
            write_part(copy, part)
        assert position_of(copy) == part.after
        assert part.after.sender == "sender"


def test_a_copy_builds_its_index_once_and_again_after_an_interruption(path, monkeypatch):
    monkeypatch.setattr(state_copy, "PART_BYTES", 1)
    monkeypatch.setattr(state_transaction, "INSTRUCTIONS_PER_STEP", 10)
    folder = path.with_name("it's \udcff")
    folder.mkdir()

    def has_index():
        with copy.connection() as db:
            return bool(db.execute("SELECT 1 FROM sqlite_master WHERE type = 'index'").fetchall())

    def interrupt():
        raise StorageError(folder, "the disk is full")

    with (
        closing(SqliteStateFile(path)) as file,
        closing(SqliteStateFile(folder / "copy", create=True)) as copy,
    ):
        while not (part := read_part(file, position_of(copy))).builds_index:
            write_part(copy, part, interrupt)
        assert part.before.last and not has_index()
        with pytest.raises(StorageError, match="the disk is full"):
            write_part(copy, part, interrupt)
        assert position_of(copy) == part.before and not has_index()
        write_part(copy, part)
        assert has_index() and is_up_to_date(file, position_of(copy))
        assert run_steps(StoredTables(copy, 0).load().damage()) == []


USES = {
    "get": lambda file: file.get([b"key"]),
    "scan": lambda file: file.scan(b"k", b"l", False, 1),
    "copy": lambda file: read_part(file, state_copy.CopyPosition()),
    "purge": SqliteStateFile.purge,
    "truncate": SqliteStateFile.truncate_wal,
}


def put(file, value):
    with file.transaction() as transaction:
        transaction.put([(b"key", value)])


@pytest.mark.parametrize("has_journal", [False, True])
@pytest.mark.parametrize("use", USES)
def test_a_file_that_was_overwritten_by_an_earlier_copy_is_used_no_more(path, use, has_journal):
    """SQLite mixes its pages with those in its cache and its journal, which can look current."""
    with closing(SqliteStateFile(path)) as file:
        put(file, b"stale")
        file.truncate_wal()
        earlier = path.read_bytes()
        put(file, b"fresh")
        file.truncate_wal()
        if has_journal:
            file.purge()
        position_of(file)
        path.write_bytes(earlier)
        with pytest.raises(StorageError, match="it was replaced") as raised:
            USES[use](file)
    assert state_file.is_damage(raised.value)


def test_a_copy_that_was_renamed_onto_a_file_is_never_read(path):
    with closing(SqliteStateFile(path)) as file:
        put(file, b"stale")
        file.truncate_wal()
        earlier = shutil.copy(path, path.with_name("earlier"))
        put(file, b"fresh")
        file.truncate_wal()
        file.get([b"key"])
        earlier.replace(path)
        assert file.get([b"key"]) == {b"key": b"fresh"}
        # While another thread has the open connection, a read needs a new one.
        with pytest.raises(StorageError, match="it was replaced"):
            file._read(lambda _: file.get([b"key"]))


def test_a_file_that_was_overwritten_by_a_later_one_takes_no_more_rows(path):
    with (
        closing(SqliteStateFile(shutil.copy(path, path.with_name("other")))) as other,
        closing(SqliteStateFile(path)) as file,
    ):
        for each in (file, other, other):
            put(each, b"value")
            each.truncate_wal()
        shutil.copy(other.path, path)
        with pytest.raises(StorageError, match="it was replaced"):
            file.purge()


def test_other_files_are_rejected(path):
    with pytest.raises(StorageError, match="no such file"):
        SqliteStateFile(path.with_name("missing"))
    with pytest.raises(StorageError, match="exists"):
        SqliteStateFile(path, create=True)
    with closing(connect(path)) as db:
        db.execute(f"PRAGMA user_version = {state_file.FORMAT + 1}")
    with pytest.raises(StorageError, match="install the release"):
        SqliteStateFile(path)
    path.write_bytes(b"")
    with pytest.raises(StorageError, match="not a citizen's state file"):
        SqliteStateFile(path)


def test_removed_rows_give_their_space_back(path):
    first_bytes = path.stat().st_size
    with closing(SqliteStateFile(path, sync=False)) as file:
        tables = StoredTables(file, 0).load()
        for _ in range(5):
            tables.drop("numbers")
            save(tables)
            while file.purge():
                pass
            for number in range(3_000):
                tables.open("numbers").add(number, (bytes(1_000),))
            save(tables)
    assert path.stat().st_size < 1.2 * first_bytes


def test_reads_do_not_wait_for_a_checkpoint_or_see_a_part_of_it(path):
    is_writing = threading.Event()
    may_commit = threading.Event()

    def head():
        is_writing.set()
        assert may_commit.wait(60)
        yield b"later"

    with closing(SqliteStateFile(path)) as file:
        tables = StoredTables(file, 0).load()
        rows = tables.open("numbers")
        rows.discard(10, 3_000)
        writer = threading.Thread(target=tables.write, args=(tables.freeze(), head()))
        writer.start()
        assert is_writing.wait(60)
        assert len(list(rows.items())) == 10
        assert len(list(StoredTables(file, 0).load().open("numbers").items())) == 3_000
        may_commit.set()
        writer.join()
        assert len(list(StoredTables(file, 0).load().open("numbers").items())) == 10


def test_a_digest_is_given_up_while_a_checkpoint_commits(path, monkeypatch):
    """Other threads see the new rows before `COMMIT` returns to the one that writes."""
    with closing(SqliteStateFile(path)) as file:
        tables = StoredTables(file, 0).load()
        rows = tables.open("numbers")
        rows.pop(7)
        transaction = file.transaction

        @contextmanager
        def checked_afterwards():
            with transaction() as changes:
                yield changes
            with pytest.raises(Outdated):
                run_steps(tables.totalling(rows))

        monkeypatch.setattr(file, "transaction", checked_afterwards)
        save(tables)
        assert run_steps(tables.totalling(rows)).rows == 2_999


def test_a_transaction_leaves_no_statements_behind(path):
    """SQLite keeps a copy of the values that a prepared statement was last given."""
    with closing(SqliteStateFile(path)) as file:
        with file.transaction() as transaction:
            transaction.put([(b"key", b"value")])
        with pytest.raises(apsw.ConnectionClosedError, match="closed"):
            transaction.put([(b"key", b"value")])


def test_the_journal_stays_small_although_each_commit_meets_a_read(path):
    rows = [(b"%d" % number, bytes(1_000)) for number in range(1_000)]
    sizes = []
    with closing(SqliteStateFile(path, sync=False)) as file:
        for _ in range(8):
            pieces = file.head()
            with file.transaction() as transaction:
                transaction.put(rows)
                next(pieces)
            pieces.close()
            sizes.append(path.with_name("state-wal").stat().st_size)
    assert max(sizes) < 2 * sizes[0]


def test_a_table_is_read_after_any_number_of_failed_checkpoints(path):
    """As on a disk that stays full for an hour."""
    with closing(SqliteStateFile(path)) as file:
        tables = StoredTables(file, 0).load()
        rows = tables.open("numbers")
        for number in range(1_000):
            rows.discard(number, number + 2)
            rows[number] = (number,)
            tables.freeze()
            tables.give_up()
        expected = [(number, (number,)) for number in range(1_000)] + [(1_001, (bytes(1_000),))]
        assert list(rows.items(0, 1_002)) == expected
        save(tables)
        assert list(rows.items(0, 1_002)) == expected


def test_a_part_steps_over_a_bounded_number_of_removed_rows(path, monkeypatch):
    monkeypatch.setattr(state_copy, "PART_BYTES", 1)
    with closing(SqliteStateFile(path)) as file:
        tables = StoredTables(file, 0).load()
        tables.drop("numbers")
        save(tables)
        assert read_part(file, state_copy.CopyPosition()).last <= 2_000


@pytest.fixture
def earlier_format():
    with without_page_sums():
        yield


@pytest.mark.usefixtures("earlier_format")
def test_a_page_that_counts_too_few_cells_spoils_no_backup(path):
    content = bytearray(path.read_bytes())
    page_bytes = int.from_bytes(content[16:18])
    pages = range(100 * page_bytes, len(content), page_bytes)
    leaf = next(offset for offset in pages if content[offset] == 13)  # the type of a table's leaf
    content[leaf + 4] -= 1
    path.write_bytes(content)
    with closing(SqliteStateFile(path)) as file, closing(StreamedPartsChecker()) as parts:
        parts.add(read_part(file, state_copy.CopyPosition()))
        with pytest.raises(WrongTotals, match="the table numbers lacks 1 of 3,000 rows"):
            parts.check()


def test_a_backup_continues_without_space_to_consolidate_it(path, monkeypatch, caplog):
    monkeypatch.setattr(copy_totals, "usable_bytes", lambda _: 0)
    with closing(SqliteStateFile(path)) as file, closing(StreamedPartsChecker()) as parts:
        parts.add(read_part(file, state_copy.CopyPosition()))
        parts.check()
    assert "cannot verify this copy's row totals" in caplog.text


def test_a_snapshot_is_counted_again_after_a_loss_was_accepted(path):
    damage(path, "DELETE FROM row WHERE number IN (8, 9)")
    with closing(SqliteStateFile(path)) as file:
        tables = StoredTables(file, 0).load()
        tables.open("numbers").remove(7)
        pending = pickle.loads(pickle.dumps(tables.pending()))
        sums = RowSums()
        sums.add_file(file, bool)
        sums.accept(file)
        tables.has_lost_rows = True
        assert len(tables.load(pending).open("numbers")) == 2_998
        assert run_steps(tables.damage()) == []


def test_too_low_a_last_number_lets_no_new_row_replace_another(path):
    damage(path, "UPDATE numbers SET last = 7")
    with closing(SqliteStateFile(path)) as file, pytest.raises(StorageError, match="the numbers"):
        put(file, b"value")
