"""When the runs of a group expire: a part of `ActorRuns`.

A run gets its time when it ends. From `Feature.CHANGED_KEEPING` on, a new `keep_runs_s` also
applies to the runs that have ended before. If it is higher, a run gets a later time when its first
one comes. If it is lower, a *sweep* brings the times forward, some in each entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from paxos_ray.machines.actors.schema.run_rows import RunKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first

EXPIRED_PER_ENTRY: Final = 100
SWEPT_PER_ENTRY: Final = 200


class RunExpiry:
    """The `times` of the runs that have completed or were cancelled, in log time."""

    __slots__ = ("_next_swept", "times")

    def __init__(self, tables: Tables) -> None:
        self.times = tables.expiry
        self._next_swept: RunKey | None = None

    def set(self, name: RunKey, stamp: int) -> None:
        """Let a run expire at this stamp."""
        self.times.set(name, stamp, None, b"")

    def begin_sweep(self, context: Context) -> None:
        """Runs are to be kept for a shorter time."""
        if context.level >= Feature.CHANGED_KEEPING and self.times:
            self._next_swept = "", ""

    def due(self) -> int | None:
        """The stamp at which there is work for `take_expired`."""
        return self.times.next() if self._next_swept is None else 0

    def take_expired(self, context: Context, left_ms: Callable[[RunKey], int]) -> Iterator[RunKey]:
        """Remove and yield some runs whose time is over. `left_ms` says for how long the present
        `keep_runs_s` still keeps a run."""
        now = context.stamp
        if self._next_swept is not None:
            self._sweep(now, left_ms)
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
            if (due := now + max(left_ms(name), 0)) < scheduled.due:
                self.set(name, due)

    def snapshot(self) -> dict[str, Any]:
        """Its part of the head. There is one only during a sweep."""
        return {} if self._next_swept is None else {"next swept run": self._next_swept}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        if "next swept run" in head:
            key, id = head["next swept run"]
            self._next_swept = key, id
