"""Installing a snapshot in the background, with a simulated clock and without Ray."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.citizen.snapshots import chunks as pieces
from paxos_ray.citizen.snapshots import installer as loading
from paxos_ray.citizen.snapshots.installer import MAX_LOCKED_S, SnapshotInstaller
from paxos_ray.core import Position
from paxos_ray.machines import Replica
from paxos_ray.wire.codec import seal
from paxos_ray.wire.signing import NO_SECRET

ENTRY_S = 0.001


class Stage:
    """A citizen whose snapshot is `behind` entries old. While entries are applied, the log grows by
    `grows` times their number."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, behind: int, grows: float) -> None:
        self.lock = threading.Lock()
        self.held_s: list[float] = []  # one value for each time that the lock was held
        self.taken: list[Any] = []
        self.now = 0.0
        self._left = behind
        self._grows = grows
        store = SimpleNamespace(get=lambda held, timeout: held)
        monkeypatch.setattr(pieces, "ray", store)
        monkeypatch.setattr(loading, "time", SimpleNamespace(perf_counter=lambda: self.now))
        self.loading = SnapshotInstaller(
            self.lock, NO_SECRET, self._upon, self._following, self.taken.append
        )
        self.loading.start = _at_once

    def load(self) -> None:
        self.loading.begin([seal(Replica().snapshot())])

    def _upon(self, replica: Replica) -> Any:
        return SimpleNamespace(replica=replica, perform=self._perform)

    def _following(self, applied: Position) -> Sequence[Any] | None:
        assert self.lock.locked()
        self.held_s.append(0.0)
        entries = range(self._left)
        self._left = int(self._left * self._grows)
        return entries if self._left >= 0 else None

    def _perform(self, entry: object) -> None:
        self.now += ENTRY_S
        if self.lock.locked():
            self.held_s[-1] += ENTRY_S


def _at_once(work: Callable[[], None]) -> None:
    work()


@pytest.mark.parametrize("behind", [0, 1, 100_000])
def test_the_lock_is_held_only_briefly_however_much_there_is_to_apply(
    monkeypatch: pytest.MonkeyPatch, behind: int
) -> None:
    stage = Stage(monkeypatch, behind, grows=0.5)
    stage.load()
    assert len(stage.taken) == 1
    assert max(stage.held_s) <= MAX_LOCKED_S
    assert stage.loading.progress == ("", 0, "")


def test_a_citizen_catches_up_with_a_log_that_grows_as_fast_as_it_applies_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stage = Stage(monkeypatch, 200, grows=1.0)
    stage.load()
    assert len(stage.taken) == 1


def test_another_snapshot_is_needed_if_the_next_entries_are_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stage = Stage(monkeypatch, -1, grows=1.0)
    stage.load()
    assert not stage.taken
    assert not stage.loading.busy
    assert stage.loading.progress.failures == 1
