"""A read of a state file is right or raises, whichever page writes the disk has lost."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import filterfalse
from random import Random

import pytest

from paxos_ray import StorageError
from paxos_ray.core.position import Ballot
from paxos_ray.storage import state_transaction
from paxos_ray.storage.database import connect, rows_of
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.journal import DiskChange
from paxos_ray.storage.page_source import PAGE_BYTES
from paxos_ray.storage.state_file import SqliteStateFile
from tests.storage.formats import drop_expected_pages
from tests.storage.lost_writes import PageWrite, writes_between
from tests.support.files import store


def key_of(number):
    return b"%03d" % number * 30


class Checkpointed:
    """An open file after two checkpoints, with the page `writes` of the second."""

    def __init__(self, folder):
        folder.mkdir()
        self.folder = folder
        self.file = SqliteStateFile(folder / "state", create=True, sync=False)
        self.rows = {}
        self.write(range(0, 300, 3), b"old" * 20)
        self.file.truncate_wal()
        self.earlier = {path.name: path.read_bytes() for path in self._paths()}
        self.write((3, 4, 151, 152, 297), b"new" * 20, removed=(60, 240))
        self.file.truncate_wal()
        self.writes = [
            write
            for path in self._paths()
            for write in writes_between(
                path.name, self.earlier[path.name], path.read_bytes(), PAGE_BYTES
            )
        ]

    def _paths(self):
        return self.file.path, self.file.expected.path

    def write(self, numbers, value, removed=()):
        rows = dict.fromkeys(map(key_of, numbers), value)
        keys = [*map(key_of, removed)]
        with self.file.transaction() as transaction:
            transaction.put([*rows.items()])
            transaction.delete(keys)
            transaction.set_head([value])
        self.rows = {key: row for key, row in (self.rows | rows).items() if key not in keys}
        self.head = [value]

    def restart(self):
        self.file.close()
        self.file = SqliteStateFile(self.file.path, sync=False)

    def identifies_commit(self, write):
        """Losing such a write makes a restarting citizen check its label and the whole file."""
        query = "SELECT pgoffset FROM dbstat WHERE name IN ('head', 'numbers')"
        with self.file.connection() as db:
            return not write.offset or (write.offset,) in rows_of(db, query)

    def refused_reads(self):
        """Read in every way. Each read must be right or raise."""
        reads = [
            (lambda: [*self.file.head()], self.head),
            (lambda: dict(self.file.scan(b"", b"\xff", False, 1_000).rows), self.rows),
        ]
        for key in map(key_of, (0, 3, 4, 5, 60, 151, 152, 153, 240, 297)):
            right = {key: self.rows[key]} if key in self.rows else {}
            reads.append((lambda key=key: self.file.get([key]), right))
        refused = 0
        for read, right in reads:
            try:
                assert read() == right
            except StorageError:
                refused += 1
        return refused


@pytest.fixture
def checkpointed(tmp_path):
    made = []

    def checkpointed():
        made.append(Checkpointed(tmp_path / str(len(made))))
        return made[-1]

    yield checkpointed
    for state in made:
        state.file.close()


def write_again(state):
    """A transaction must not pass off a stale page as a new one."""
    with suppress(StorageError):
        state.write((2, 154), b"later")
        state.file.truncate_wal()


def rebuild(state):
    with suppress(StorageError):
        assert state.file.rebuild(1 << 30, bool) is None


AFTERWARD = {
    "read": lambda _: None,
    "restart": Checkpointed.restart,
    "write": write_again,
    "rebuild": rebuild,
}


@pytest.mark.parametrize("afterward", AFTERWARD)
def test_each_lost_page_write_is_harmless_or_refused(checkpointed, afterward):
    refused = 0
    for number in range(len(checkpointed().writes)):
        state = checkpointed()
        write = state.writes[number]
        needs_full_check = afterward == "restart" and state.identifies_commit(write)
        write.lose(state.folder)
        AFTERWARD[afterward](state)
        assert state.file.expected.are_outdated == needs_full_check
        refused += 0 if needs_full_check else state.refused_reads()
    assert refused


@pytest.mark.parametrize("afterward", AFTERWARD)
def test_without_a_lost_write_no_read_is_refused(checkpointed, afterward):
    state = checkpointed()
    AFTERWARD[afterward](state)
    assert not state.refused_reads()
    state.restart()
    assert not state.file.expected.are_outdated
    assert not state.refused_reads()


def test_stale_pages_that_agree_with_each_other_are_refused(checkpointed):
    state = checkpointed()
    for write in [*filterfalse(state.identifies_commit, state.writes)]:
        write.lose(state.folder)
    state.restart()
    with pytest.raises(StorageError, match="the disk has lost a write"):
        state.file.get([key_of(3)])


def test_each_lost_write_to_the_write_ahead_log_is_harmless_or_refused(checkpointed):
    def with_commit_in_log():
        state = checkpointed()
        state.write((5, 153), b"later")
        return state

    refused = 0
    for offset in range(PAGE_BYTES, with_commit_in_log().file.wal_bytes, PAGE_BYTES):
        state = with_commit_in_log()
        size = min(PAGE_BYTES, state.file.wal_bytes - offset)
        PageWrite("state-wal", offset, bytes(size)).lose(state.folder)
        refused += state.refused_reads()
        with suppress(StorageError):
            state.file.truncate_wal()
        refused += state.refused_reads()
    assert refused


def test_a_kill_before_the_checksums_are_stored_loses_none(checkpointed, tmp_path):
    state = checkpointed()
    stored = state.file.expected.path.read_bytes()
    state.write((5,), b"later")
    state.file.expected.path.write_bytes(stored)
    killed = shutil.copytree(state.folder, tmp_path / "killed")
    state.file.close()
    state.file = SqliteStateFile(killed / "state")
    state.restart()
    assert not state.refused_reads()
    assert all(
        map(state.file.expected.is_known, range(state.file.path.stat().st_size // PAGE_BYTES))
    )


def test_the_checksums_are_ignored_after_an_earlier_release_has_written(checkpointed):
    state = checkpointed()
    state.file.close()
    with closing(connect(state.file.path)) as db, db:
        db.execute("DELETE FROM row WHERE key = ?", (key_of(3),))
        db.execute("PRAGMA user_version = 2")  # as each of its transactions does
    del state.rows[key_of(3)]
    state.restart()
    assert state.file.expected.are_outdated
    assert not state.refused_reads()


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_checksums_are_ignored_if_a_rollback_ends_after_as_many_commits(
    checkpointed, is_killed
):
    """An old copy is put back, and an earlier release writes without updating the checksums."""
    state = checkpointed()
    old_copy = state.file.path.read_bytes()
    state.write((3,), b"abandoned")
    state.file.close()
    leftover = state.file.expected.path.read_bytes()
    state.file.path.write_bytes(old_copy)
    drop_expected_pages(state.file.path)
    state.restart()
    state.write((3,), b"continued")
    if is_killed:
        state.write((297,), b"in the log")
    state.file.close(is_orderly=not is_killed)
    state.file.expected.path.write_bytes(leftover)
    state.restart()
    assert not state.refused_reads()
    assert state.file.expected.are_outdated


def test_a_file_of_an_earlier_release_is_protected_from_its_next_write(checkpointed):
    state = checkpointed()
    drop_expected_pages(state.file.path)
    state.restart()
    assert not (state.file.expected.are_outdated or state.refused_reads())
    before = state.file.path.read_bytes()
    state.write((5,), b"later")
    state.restart()
    writes = writes_between("state", before, state.file.path.read_bytes(), PAGE_BYTES)
    for write in [*filterfalse(state.identifies_commit, writes)]:
        write.lose(state.folder)
    state.restart()
    assert state.refused_reads()


def test_a_first_transaction_in_parts_has_all_checksums(tmp_path, monkeypatch):
    monkeypatch.setattr(state_transaction, "FIRST_COMMIT_BYTES", 10_000)
    rows = {key_of(number): bytes(500) for number in Random(0).sample(range(200), 200)}
    with closing(SqliteStateFile(tmp_path / "state", create=True, sync=False)) as file:
        with file.transaction() as transaction:
            for row in rows.items():
                transaction.put([row])
        file.truncate_wal()
        assert file.get([*rows]) == rows
        assert all(map(file.expected.is_known, range(file.path.stat().st_size // PAGE_BYTES)))


def test_a_read_that_overlaps_a_commit_is_not_refused(checkpointed):
    state = checkpointed()
    writer = threading.Thread(target=state.write, args=((297,), b"later"))

    def read(db):
        with db:  # one snapshot
            db.execute("SELECT * FROM head").fetchall()
            if writer.ident is None:
                writer.start()
                writer.join()
            return db.execute("SELECT value FROM row WHERE key = ?", (key_of(297),)).fetchall()

    assert state.file._read(read) == [(b"later",)]


def test_a_reader_that_connects_during_a_commit_is_not_refused(checkpointed, monkeypatch):
    state = checkpointed()
    expected, is_waiting = state.file.expected, threading.Event()
    add, lock = expected._add, expected.commit_lock

    class Lock:
        def __enter__(self):
            if lock.locked():
                is_waiting.set()
            lock.acquire()

        def __exit__(self, *_):
            lock.release()

    def add_late(*arguments):
        reads.append(pool.submit(state.file.get, [key_of(297)]))
        reads[0].add_done_callback(lambda _: is_waiting.set())
        is_waiting.wait()
        add(*arguments)

    assert not state.file._idle_checking
    monkeypatch.setattr(expected, "commit_lock", Lock())
    monkeypatch.setattr(expected, "_add", add_late)
    with ThreadPoolExecutor(1) as pool:
        reads = []
        state.write((297,), b"later")
    assert reads[0].result() == {key_of(297): b"later"}


@pytest.mark.parametrize("voters", ["a", "abc"])
def test_a_vote_that_predates_the_log_is_refused_if_others_rely_on_it(tmp_path, voters):
    with closing(CitizenFile(store(tmp_path, "shop", "a", voters), sync=False)) as file:
        assert file.damage() is None
        file.write([DiskChange(1, None, (), file.read().top, None, Ballot(2, "a"))])
        assert ("has lost a write" in str(file.damage())) == (voters == "abc")


def test_a_file_behind_a_symbolic_link_is_checked(checkpointed, tmp_path):
    state = checkpointed()
    state.file.close()
    state.file.path.symlink_to(state.file.path.rename(tmp_path / "elsewhere"))
    state.restart()
    write_again(state)
    assert state.head == [b"later"]
    assert not state.refused_reads()
