"""When the runs of a group expire: a part of `ActorRuns`.

A run gets its time when it ends. From `Feature.CHANGED_KEEPING` on, a new `keep_runs_s` also
applies to the runs that have ended before. If it is higher, a run gets a later time when its first
one comes. If it is lower, a *sweep* brings the times forward, some in each entry.

A failed run has a time only if the group has `keep_failed_runs_s`. So that sweep goes through the
failed runs, instead of the times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.schema.idle_rows import MAX_KEEP_MS
from paxos_ray.machines.actors.schema.run_rows import FAILED, RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first, natural

EXPIRED_PER_ENTRY: Final = 100
SWEPT_PER_ENTRY: Final = 200

_DISCARDED: Final = b"discarded"


class RunExpiry:
    """The `times` of the runs that have ended, in log time."""

    __slots__ = ("_by_state", "_next_failed", "_next_swept", "times")

    def __init__(self, tables: Tables) -> None:
        self.times = tables.expiry
        self._by_state = tables.runs_by_state
        self._next_swept: RunKey | None = None
        self._next_failed = 0  # the number from which on a sweep has yet to see the failed runs

    def set(self, name: RunKey, stamp: int) -> None:
        """Let a run expire at this stamp."""
        self.times.set(name, stamp, None, b"")

    def discard(self, name: RunKey) -> None:
        """Note that a run is to go with its last holder, whatever the settings."""
        self.times.set(name, MAX_KEEP_MS, None, _DISCARDED)

    def is_discarded(self, name: RunKey) -> bool:
        """See `discard`."""
        row = self.times.get(name)
        return row is not None and row.mark == _DISCARDED

    def begin_sweep(self, context: Context) -> None:
        """Runs are to be kept for a shorter time."""
        if context.level >= Feature.CHANGED_KEEPING and self.times:
            self._next_swept = "", ""

    def begin_sweep_of_failed(self) -> None:
        """Failed runs are to be kept for a shorter time, or no longer for ever."""
        self._next_failed = 1

    def due(self) -> int | None:
        """The stamp at which there is work for `take_expired`."""
        return self.times.next() if self._next_swept is None and not self._next_failed else 0

    def take_expired(self, context: Context, left_ms: Callable[[RunKey], int]) -> Iterator[RunKey]:
        """Remove and yield some runs whose time is over. `left_ms` says for how long the present
        setting still keeps a run."""
        now = context.stamp
        if self._next_swept is not None:
            self._sweep(now, left_ms)
        elif self._next_failed:
            self._sweep_failed(now, left_ms)
        for _ in range(EXPIRED_PER_ENTRY):
            if not self.times.is_due(now):
                break
            name, _ = self.times.take(now)
            if context.level >= Feature.CHANGED_KEEPING and (left := left_ms(name)) > 0:
                self.set(name, now + left)
            else:
                yield name

    def _sweep(self, now: int, left_ms: Callable[[RunKey], int]) -> None:
        rows = list(first(self.times.items(self._next_swept), SWEPT_PER_ENTRY + 1))
        self._next_swept = None
        if len(rows) > SWEPT_PER_ENTRY:
            self._next_swept, _ = rows.pop()
        for name, scheduled in rows:
            if (due := now + max(left_ms(name), 0)) < scheduled.due and not scheduled.mark:
                self.set(name, due)

    def _sweep_failed(self, now: int, left_ms: Callable[[RunKey], int]) -> None:
        failed = self._by_state.items((FAILED, self._next_failed), (FAILED, maxsize))
        rows = list(first(failed, SWEPT_PER_ENTRY + 1))
        self._next_failed = 0
        if len(rows) > SWEPT_PER_ENTRY:
            (_, self._next_failed), _ = rows.pop()
        for _, name in rows:
            if not self.is_discarded(name):
                self.set(name, now + max(left_ms(name), 0))

    def snapshot(self) -> dict[str, Any]:
        """Its part of the head. There is one only during a sweep."""
        cursors = {"next swept run": self._next_swept, "next failed run": self._next_failed}
        return {name: cursor for name, cursor in cursors.items() if cursor}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._next_failed = natural(head.get("next failed run", 0))
        if "next swept run" in head:
            key, id = head["next swept run"]
            self._next_swept = key, id
