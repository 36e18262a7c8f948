"""Joins that copy pages, between two real state files and without Ray."""

import os
from random import Random
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import incoming_copy
from paxos_ray.citizen.snapshots import installer, rows
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.client.interfaces import NoAnswer, ProcessEnded
from paxos_ray.storage import page_copy, page_source
from paxos_ray.storage.page_source import PAGE_BYTES, PagePart, PageRequest
from paxos_ray.storage.state_copy import CopyPosition, is_up_to_date
from paxos_ray.storage.state_file import SqliteTransaction
from paxos_ray.transport import part_calls
from paxos_ray.wire.requests import ReadPages


def rows_of(file):
    return file.scan(b"", b"\xff", False, 10_000).rows


class Join:
    """A donor and a receiver. `events` holds what happens before each numbered response."""

    def __init__(self, folder):
        self.folder = folder
        self.random = Random(0)
        self.donor = OwnStateFile(folder / "donor", sync=False, cache_bytes=0)
        self.own = OwnStateFile(folder / "own", sync=False, cache_bytes=0)
        self.tables = self.donor.new_tables()
        self.events = {}
        self.knows_pages = True
        self.answers = self.page_bytes = self.row_bytes = 0
        self.change(400)

    def change(self, count=3):
        """Add, replace and remove rows, and write a checkpoint."""
        table = self.tables.open("keys")
        for _ in range(count):
            key = f"{self.random.randrange(500):060}"
            if table.get(key) is not None:
                table.remove(key)
            if self.random.random() < 0.8:
                size = self.random.choice([100] * 40 + [9_000])
                table.add(key, (self.random.randbytes(size),))
        checkpoint = self.tables.freeze()
        self.donor.write(self.tables, checkpoint, b"label")
        self.tables.finish(checkpoint)

    def restart_donor(self):
        self.donor.file.close()
        self.donor = OwnStateFile(self.folder / "donor", sync=False, cache_bytes=0)
        self.tables = self.donor.new_tables().load()

    def ask(self, request):
        if isinstance(request, ReadPages):
            pages = PageRequest(request.ticket, request.digests)
            answer = self.donor.read_pages(pages) if self.knows_pages else None
            self.page_bytes += sum(len(content) for _, content in (answer.pieces if answer else ()))
        elif is_up_to_date(self.donor.file, position := CopyPosition(*request.position)):
            answer = {"snapshot": rows.Frozen(1, (0, 0), [])}
        else:
            part = self.donor.read_part(position, "donor")
            self.row_bytes += part.size
            answer = {"part": part.plain()}

        def get(_):
            self.answers += 1
            self.events.pop(self.answers, bool)()
            return answer

        return SimpleNamespace(get=get)

    def run(self, donor="donor", expected=None):
        """Copy the file as a new process would, and check the copy."""
        receiver = installer.SnapshotInstaller(MagicMock(state_file=self.own), Mock(), Mock())
        receiver._release_state_file = Mock()
        receiver._copy_rows(rows.RowsAddress("island", donor))
        self.own.check_copy()
        self.own.file.check_structure()
        assert rows_of(self.own.file) == (expected or rows_of(self.donor.file))
        assert not [*self.folder.glob("*-pages*"), *self.folder.glob("*-sender")]

    @property
    def file_bytes(self):
        return self.donor.path.stat().st_size


@pytest.fixture
def join(tmp_path, monkeypatch):
    join = Join(tmp_path)
    donor = SimpleNamespace(request=join.ask)
    monkeypatch.setattr("paxos_ray.transport.ray_calls.find_named", lambda *_: donor)
    monkeypatch.setattr(part_calls, "PartCalls", lambda _: donor)
    monkeypatch.setattr(rows.RowFetcher, "pieces", lambda _: [])
    monkeypatch.setattr(rows, "_RETRY_DELAY_S", 0)
    monkeypatch.setattr(page_source, "PAGES_PER_PART", 4)
    yield join
    join.own.delete_unused()
    join.donor.delete_unused()


def raising(error):
    def fail(*_):
        raise error

    return fail


def test_the_pages_of_a_donor_that_was_just_launched_are_not_followed_by_all_rows(join):
    join.restart_donor()
    join.donor.file.change_id()
    join.run()
    assert join.page_bytes and not join.row_bytes


def test_pages_that_change_are_sent_again_and_the_journal_stays_empty(join):
    def change():
        join.change()
        assert not join.donor.file.wal_bytes

    join.events = dict.fromkeys([3, 6, 9], change)
    join.run()
    assert not join.events
    assert join.page_bytes > join.file_bytes
    assert not join.row_bytes


def test_the_copy_has_neither_the_id_nor_the_marks_of_its_donor(join):
    join.change(30)
    join.run()
    assert join.own.file.numbers().id != join.donor.file.numbers().id
    assert join.donor.file.has_garbage(None)
    assert not join.own.file.has_garbage(None)


def test_changes_during_a_long_check_come_as_rows(join, monkeypatch):
    finish = join.own.draft.finish

    def finish_slowly(on_step):
        join.change(30)
        join.donor._garbage._needed_after.clear()  # as after `KEEP_MARKS_S`
        sums = finish(on_step)
        join.donor._purge()
        return sums

    monkeypatch.setattr(rows, "REMINDER_INTERVAL_S", 0)
    monkeypatch.setattr("paxos_ray.storage.state_file._CHECKED_PER_STEP", 1_000)
    monkeypatch.setattr(join.own.draft, "finish", finish_slowly)
    join.run()
    assert 0 < join.row_bytes < join.file_bytes / 4


@pytest.mark.parametrize("fault", ["lost answer", "restart"])
def test_no_page_is_sent_twice_after_a_fault_of_the_donor(join, fault):
    join.events[7] = join.restart_donor if fault == "restart" else raising(NoAnswer("lost"))
    join.run()
    assert (join.page_bytes, join.row_bytes) == (
        join.file_bytes + (0 if fault == "restart" else 4 * PAGE_BYTES),
        0,
    )


def test_after_a_power_cut_the_same_donor_repairs_the_draft(join):
    join.events[8] = raising(ProcessEnded("it stands for the receiver's end"))
    with pytest.raises(ProcessEnded):
        join.run()
    with join.own.draft.path.open("r+b") as draft:
        draft.truncate(20 * PAGE_BYTES + 512)
        draft.seek(5 * PAGE_BYTES)
        draft.write(os.urandom(512))
    join.page_bytes = 0
    join.run("another")
    assert (join.page_bytes, join.row_bytes) == (join.file_bytes - 19 * PAGE_BYTES, 0)


@pytest.mark.parametrize(
    "point", [(SqliteTransaction, "become_copy"), (os, "rename"), (page_copy.PageDraft, "delete")]
)
def test_a_copy_resumes_after_a_kill_at_its_end(join, monkeypatch, point):
    with monkeypatch.context() as patch:
        join.events[2] = lambda: patch.setattr(*point, raising(SystemExit))
        with pytest.raises(SystemExit):
            join.run()
    join.run()
    assert join.page_bytes < 1.2 * join.file_bytes
    assert not join.row_bytes


def test_a_donor_of_an_earlier_release_sends_rows(join):
    join.knows_pages = False
    join.run()
    assert join.row_bytes


def test_pages_in_an_earlier_format_are_rejected_immediately(join):
    """They may be missing the checksums that a copy of the rows has."""
    with join.donor.file.connection() as db:
        db.execute("PRAGMA user_version = 0")
    join.donor.file.truncate_wal()
    join.run()
    assert join.page_bytes <= 8 * PAGE_BYTES


def test_rows_are_copied_if_the_pages_change_too_fast(join):
    join.events = dict.fromkeys(range(60), join.change)
    join.run()
    assert join.row_bytes > join.file_bytes / 2


def test_a_file_whose_journal_cannot_be_moved_is_never_complete(join):
    pages = join.donor.file.pages
    with join.donor.file.transaction():
        pass
    request = page_source.PageRequest()
    for _ in range(3):
        with pages.moving():
            assert not pages.read(request).pieces
        for _ in range(20):
            if (part := pages.read(request)) is None:
                return
            assert part.ticket
            request = page_source.PageRequest(part.ticket)
    pytest.fail("the copy was not given up")


def test_after_a_large_deletion_the_copy_is_smaller(join):
    join.tables.drop("keys")
    join.change()
    join.run()
    assert not join.page_bytes
    assert join.own.path.stat().st_size < join.file_bytes / 2


def test_a_copy_without_space_fails_immediately(join, monkeypatch):
    for module in (page_copy, incoming_copy):
        monkeypatch.setattr(module, "usable_bytes", lambda _: join.file_bytes // 2)
    with pytest.raises(StorageError, match="the copy needs at least"):
        join.run()
    assert join.page_bytes <= 4 * PAGE_BYTES
    assert not join.own.draft.size_bytes


def damaged_files(join, flips):
    """The donor's file with each of its pages outdated, and with flipped bits."""
    earlier = []
    for count in (1, 1, 40, 1):
        earlier.append(join.donor.path.read_bytes())
        join.change(count)
    good = join.donor.path.read_bytes()
    for start in range(0, len(good), PAGE_BYTES):
        end = start + PAGE_BYTES
        for page in {each[start:end] for each in earlier} - {good[start:end], b""}:
            yield good[:start] + page + good[end:]
    for _ in range(flips):
        content = bytearray(good)
        page = join.random.randrange(0, len(good), PAGE_BYTES)
        offset = join.random.randrange(join.random.choice([100, PAGE_BYTES]))
        content[page + offset] ^= 1 << join.random.randrange(8)
        yield bytes(content)


def test_no_damage_of_the_donor_reaches_a_copy(join):
    draft = join.own.draft
    reasons = set()
    for content in damaged_files(join, flips=40):
        draft.begin("donor", join.donor.file)
        try:
            draft.write(PagePart(b"", 0, len(content), [(0, content)]))
            join.own.adopt_draft(bool)
        except StorageError as error:
            reasons.add(error.why)
        else:
            join.own.file.check_structure()
            assert rows_of(join.own.file) == rows_of(join.donor.file)
    assert len(reasons) > 3


def test_a_donor_with_an_outdated_index_sends_rows(join, caplog):
    """The page has a valid checksum and the right keys, but one of them has its earlier number."""
    file = join.donor.file
    earlier = file.path.read_bytes()
    expected = rows_of(file)
    with file.transaction() as transaction:
        transaction.put(expected[:1])
    file.truncate_wal()
    with file.path.open("r+b") as raw:
        for start in range(0, len(earlier), PAGE_BYTES):
            page = earlier[start : start + PAGE_BYTES]
            if page[0] == 10 and expected[0][0] in page:  # a leaf of the index
                raw.seek(start)
                raw.write(page)
    join.run(expected=expected)
    assert "its index does not fit its rows" in caplog.text
