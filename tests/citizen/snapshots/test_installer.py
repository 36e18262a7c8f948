"""Installing a snapshot in the background, with a simulated clock and without Ray."""

import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest

from paxos_ray.citizen.snapshots import chunks, installer, rows
from paxos_ray.citizen.snapshots.installer import MAX_LOCKED_S, SnapshotInstaller
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.core import Position
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.state_copy import CopyPosition
from paxos_ray.wire.codec import seal_into
from paxos_ray.wire.signing import NO_SECRET
from tests.support.clocks import time_with

ENTRY_S = 0.001


class Setup:
    """A citizen whose snapshot is `behind` entries old. While entries are applied, the log grows by
    `grows` times their number."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, behind: int, grows: float) -> None:
        self.lock = threading.Lock()
        self.held_s: list[float] = []  # one value for each time that the lock was held
        self.taken: list[Any] = []
        self.now = 0.0
        self._left = behind
        self._grows = grows
        store = SimpleNamespace(get=lambda held, timeout: held, is_queue=lambda _: False)
        monkeypatch.setattr(chunks, "on_ray", store)
        monkeypatch.setattr(installer, "time", time_with(perf_counter=lambda: self.now))
        state: Any = Mock(lock=self.lock, credentials=NO_SECRET, state_file=None)
        state.legislator.stateful = False
        state.applied_log.for_installed_state = self._create_log
        self.installer = SnapshotInstaller(state, None, self.taken.append)
        monkeypatch.setattr(self.installer, "_committed_since", self._entries_after)
        self.installer.start = _at_once

    def load(self) -> None:
        writer = chunks.SnapshotWriter(NO_SECRET, pause_share=0.0, uses_store=False)
        seal_into(writer, Replica().snapshot())
        writer.finish()
        self.installer.begin(writer.followed_by(()))

    def _create_log(self, replica: Replica) -> Any:
        return SimpleNamespace(replica=replica, apply=self._apply)

    def _entries_after(self, applied: Position) -> Sequence[Any] | None:
        assert self.lock.locked()
        self.held_s.append(0.0)
        entries = range(self._left)
        self._left = int(self._left * self._grows)
        return entries if self._left >= 0 else None

    def _apply(self, entry: object) -> None:
        self.now += ENTRY_S
        if self.lock.locked():
            self.held_s[-1] += ENTRY_S


def _at_once(work: Callable[[], None]) -> None:
    work()


@pytest.mark.parametrize("behind", [0, 1, 100_000])
def test_the_lock_is_held_only_briefly_however_much_there_is_to_apply(
    monkeypatch: pytest.MonkeyPatch, behind: int
) -> None:
    setup = Setup(monkeypatch, behind, grows=0.5)
    setup.load()
    assert len(setup.taken) == 1
    assert max(setup.held_s) <= MAX_LOCKED_S
    assert setup.installer.progress == ("", 0, "", 0)


def test_a_citizen_catches_up_with_a_log_that_grows_as_fast_as_it_applies_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    setup = Setup(monkeypatch, 200, grows=1.0)
    setup.load()
    assert len(setup.taken) == 1


def test_another_snapshot_is_needed_if_the_next_entries_are_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    setup = Setup(monkeypatch, -1, grows=1.0)
    setup.load()
    assert not setup.taken
    assert not setup.installer.busy
    assert setup.installer.progress.failures == 1


class RowCopy:
    """An installer whose donor sends these numbers of parts, and then fails, in each attempt."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *parts: int) -> None:
        self.steps: list[str] = []
        self.read_bytes: list[int] = []
        self.asked: list[object] = []
        self._parts = list(parts)
        position = CopyPosition()
        part = SimpleNamespace(before=SimpleNamespace(last=1), after=position, size=10, total=99)
        part.builds_index = False
        self.part = part
        file: Any = SimpleNamespace(unfinished_copy=lambda: position, write_part=self._write)
        file.size_bytes = 0
        file.draft, file.maintain = Mock(sender=""), Mock()
        monkeypatch.setattr(SnapshotInstaller, "_copy_pages", Mock())
        donor = SimpleNamespace(request=self._ask)
        monkeypatch.setattr(SnapshotInstaller, "_find_donor", lambda *_: ("donor", donor))
        monkeypatch.setattr(rows, "part_of", lambda _: part)
        self.installer = SnapshotInstaller(MagicMock(state_file=file), Mock(), Mock())
        monkeypatch.setattr(self.installer, "_release_log", lambda: self.steps.append("release"))
        self.installer.start = _at_once

    def attempt(self) -> int:
        """Returns the failures that count."""
        self.installer.begin([("island", "donor")])
        self._parts.pop(0)
        return self.installer.progress.failures

    def _ask(self, request: Any) -> Any:
        self.steps.append("ask")
        self.asked.append(request.position)
        return SimpleNamespace(get=self._answer)

    def _answer(self, _: float) -> dict[str, tuple[()]]:
        self.read_bytes.append(self.installer.progress.read_bytes)
        if not self._parts[0]:
            raise ProcessEnded("the donor has ended")
        self._parts[0] -= 1
        return {"part": ()}

    def _write(self, part: Any, on_step: Any) -> None:
        for _ in range(2 * part.builds_index):
            on_step()
            self.read_bytes.append(self.installer.progress.read_bytes)
        self.steps.append("write")


def test_the_log_is_released_only_before_a_request_for_rows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Any request can make the snapshot, while the part before it is still being written."""
    copy = RowCopy(monkeypatch, 2)
    copy.attempt()
    assert copy.steps == ["release", "ask", *["release", "ask", "write"] * 2]
    assert copy.read_bytes == [0, 10, 20]


def test_while_keys_are_sorted_the_donor_is_reminded_but_makes_no_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rows, "REMINDER_INTERVAL_S", 0)
    copy = RowCopy(monkeypatch, 1)
    copy.part.builds_index = True
    copy.part.after = CopyPosition(b"donor", 5, 5)
    copy.attempt()
    assert copy.steps == [*["release", "ask"] * 3, "write", "release", "ask"]
    assert copy.asked == [*[CopyPosition()] * 3, copy.part.after]
    assert copy.read_bytes == [0, 1, 2, 12], "so that `scale` sees it advance"


def test_an_attempt_that_fails_while_it_sorts_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows.RowFetcher, "remind_donor", Mock(side_effect=OSError("it is full")))
    copy = RowCopy(monkeypatch, 1, 1)
    copy.part.builds_index = True
    assert [copy.attempt(), copy.attempt()] == [1, 2]


def test_an_attempt_that_has_copied_rows_is_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    copy = RowCopy(monkeypatch, 3, 0, 1, 0)
    assert [copy.attempt() for _ in range(4)] == [0, 1, 1, 2]
