"""What waits for a citizen's disk, and what its thread does. The tests play that thread."""

import queue
import shutil
import threading
import time
from contextlib import closing
from types import SimpleNamespace
from unittest import mock

import pytest

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import ENTRY_HEFT, NOTHING, heft
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position
from paxos_ray.storage import disk
from paxos_ray.storage.disk import Disk
from paxos_ray.storage.disk_space import usable_bytes, usable_bytes_for
from paxos_ray.storage.file import CitizenFile, size_on_disk
from paxos_ray.storage.journal import Journal
from tests.storage.archives import entries
from tests.support.files import OWNER


class RoundEnded(Exception):
    pass


class Voter:
    """The only citizen of an island, whose disk has `room` for this many bytes."""

    def __init__(self, file):
        self.room = 1 << 40
        self.disk = Disk(file, pytest.fail, absence_bytes=0)
        self.legislator = Legislator("a")
        self.legislator.bootstrap(0, "republic", {})
        self.disk.follow(self.legislator)

    def commit(self, size=0):
        self.legislator.enqueue(0, "republic", bytes(size))
        self.disk.follow(self.legislator)
        return self.legislator.log.top

    def draft(self, size):
        draft = self.disk.begin()
        assert draft.write(bytearray(size)) == size
        return draft

    def run_thread(self, rounds=1):
        """Returns the pause that the thread would make after its last round."""
        with mock.patch.object(self.disk._wake, "wait") as wait:
            wait.side_effect = [False] * rounds + [RoundEnded]
            with pytest.raises(RoundEnded):
                self.disk._run_background()
        return wait.call_args.args[0]


@pytest.fixture
def voter(tmp_path, monkeypatch):
    with closing(CitizenFile(tmp_path / "a.citizen", OWNER, False)) as file:
        with mock.patch.object(Disk, "_run_background"):
            voter = Voter(file)
        # The disks of earlier tests still have their threads.
        monkeypatch.setattr(
            disk,
            "usable_bytes",
            lambda path: voter.room if path == file.path else usable_bytes(path),
        )
        monkeypatch.setattr(disk, "PIECE_BYTES", 50_000)
        yield voter
        voter.disk.kept_log.clear()


def test_nothing_leaves_before_it_is_on_the_disk(voter):
    own = voter.disk
    for writes in (1, 2):
        voter.commit()
        top = voter.commit()
        assert not (own.may_apply or own.may_send or own.may_reply)
        own.write_soon()
        assert own._wake.is_set()
        voter.run_thread()
        own.write_soon()
        own.flush()
        assert own.may_apply and own.may_send and own.may_reply and not own._wake.is_set()
        assert (own.top, own.file.head().top, own.writes) == (top, top, writes)


def test_a_checkpoint_replaces_only_the_log_from_before_it(voter):
    own = voter.disk
    top = voter.commit(5_000)
    own.flush()
    draft = voter.draft(100_001)
    draft.end_state()
    draft.write(b"history")
    later = voter.commit(1_000)
    own.add_label(draft, b"label")
    assert own.top == later
    voter.run_thread(9)
    assert own.adopt(draft, top, top)
    assert list(map(len, own.file.pieces())) == [50_000, 50_000, 8]
    assert (own.checkpoint, own.file.labels()) == (top, {1: b"label"})
    assert (own.due_weight, own.checkpoint_bytes, own.kept_log.limit) == (100_001, 100_013, 10_000)
    assert own.log_weight == heft(bytes(1_000)) + ENTRY_HEFT
    assert own.log_outweighs(1_000) and not own.log_outweighs(own.log_weight - 1)
    assert voter.run_thread(9) >= disk.FLUSH_INTERVAL_S
    assert own.file.read().entries[0].position == top
    own.truncate_wal()
    assert size_on_disk(own.file.path) == own.file.path.stat().st_size


def test_an_outdated_checkpoint_leaves_its_space_to_the_log(voter):
    own = voter.disk
    draft = voter.draft(100_000)
    voter.run_thread(3)
    assert own.file.unused_bytes() == 0
    draft.is_outdated = lambda: True
    with pytest.raises(disk.Outdated):
        draft.write(bytes(50_000))
    voter.run_thread(3)
    unused = own.file.unused_bytes()
    assert 80_000 < unused < 120_000
    for voter.room in (-unused - 1, -unused, 0):
        voter.run_thread()
        assert own.full == (voter.room < -unused)


def test_a_citizen_without_the_state_drops_the_entries_before_the_trim_point(voter):
    minimum, top = voter.commit(), voter.commit()
    voter.run_thread(2)
    voter.disk.release_entries(minimum)
    voter.run_thread()
    assert [entry.position for entry in voter.disk.file.read().entries] == [minimum, top]


def test_a_restart_writes_nothing_again_and_knows_its_checkpoint(voter):
    top = voter.commit()
    voter.disk.flush()
    with mock.patch.object(Disk, "_run_background"):
        voter.disk = own = Disk(voter.disk.file, pytest.fail, absence_bytes=0, is_restart=True)
    own.resume(voter.legislator, NOTHING, 1_000_000, 7)
    own.follow(voter.legislator)
    assert own.may_apply and own.may_send and own.may_reply and not own.full
    assert (own.top, own.checkpoint, own.due_weight, own.log_weight) == (top, NOTHING, 1_000_000, 7)
    assert own.kept_log.after(Position(1, 0))[-1].position == top


@pytest.mark.parametrize(("total", "reserve"), [(1_005, 100), (1 << 40, 128 << 20)])
def test_a_disk_has_a_reserve(tmp_path, monkeypatch, total, reserve):
    real = shutil.disk_usage
    monkeypatch.setattr(
        shutil, "disk_usage", lambda path: (total, 0, 7) if path == tmp_path else real(path)
    )
    assert usable_bytes_for(str(tmp_path / "not" / "yet")) == 7 - reserve


def test_a_small_state_gets_a_checkpoint_after_half_a_megabyte(voter):
    for size in (520_000, 5_000):
        assert not voter.disk.is_due
        voter.commit(size)
        voter.disk.flush()
    assert voter.disk.is_due


def test_a_reply_waits_only_for_entries_that_were_not_accepted_before():
    a, b, c = entries(1, 3)
    journal = Journal()
    for number, accepted, waits in (
        (1, (a, b), True),
        (1, (b,), False),
        (1, (b, c), True),
        (2, (b, c), True),
        (2, (b, c), False),
        (2, (b,), True),
    ):
        register = Register(Ballot(number, "a"), accepted)
        citizen = SimpleNamespace(
            log=SimpleNamespace(top=NOTHING), register=register, promised=NO_BALLOT
        )
        assert (journal.follow(citizen).number == journal.replies) == waits
        assert journal.follow(citizen) is None and journal.pulses == journal.commits == 0


def test_the_pieces_that_a_crash_has_left_are_deleted_in_quick_steps(voter, monkeypatch):
    monkeypatch.setattr(disk, "time", SimpleNamespace(monotonic=lambda: 5, sleep=time.sleep))
    voter.disk.file.add_piece(1, 0, bytes(50_000))
    assert 0 < voter.run_thread() < disk.FLUSH_INTERVAL_S
    assert voter.disk.file.unused_bytes()


def test_the_thread_of_a_disk_does_not_keep_its_process_alive(voter):
    threads = queue.SimpleQueue()
    with mock.patch.object(
        Disk, "_run_background", side_effect=lambda: threads.put(threading.current_thread())
    ):
        Disk(voter.disk.file, pytest.fail)
    assert threads.get().daemon


def test_the_thread_rests_until_the_log_changes(voter):
    own = voter.disk
    voter.run_thread(2)
    own.written_at -= 60
    assert voter.run_thread() == disk.REST_S
    voter.commit()
    assert own._wake.is_set()
