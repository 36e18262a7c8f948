"""When the runs of a group expire: a part of `ActorRuns`.

A run gets its time when it ends. From `Feature.CHANGED_KEEPING` on, a new `keep_runs_s` also
applies to the runs that have ended before. If it is higher, a run gets a later time when its first
one comes. If it is lower, a *sweep* brings the times forward, some in each entry.

A failed run has a time only if the group has `keep_failed_runs_s`. So that sweep goes through the
failed runs, instead of the times.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.runs.wall_clock import wall_ms
from paxos_ray.machines.actors.schema.idle_rows import MAX_KEEP_MS, keep_ms_of, slack_ms
from paxos_ray.machines.actors.schema.retention_rows import (
    KEEP_FAILED_RUNS,
    KEEP_RUNS,
)
from paxos_ray.machines.actors.schema.run_rows import FAILED, FINAL, RunKey, RunRecord
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first, natural

EXPIRED_PER_ENTRY: Final = 100
SWEPT_PER_ENTRY: Final = 200

_DISCARDED: Final = b"discarded"


class RunExpiry:
    """The `times` of the runs that have ended, in log time."""

    __slots__ = ("_by_state", "_hosts", "_next_failed", "_next_swept", "_runs", "times")

    def __init__(self, tables: Tables, hosts: ActorHosts) -> None:
        self.times = tables.expiry
        self._hosts = hosts
        self._runs = tables.runs
        self._by_state = tables.runs_by_state
        self._next_swept: RunKey | None = None
        self._next_failed = 0  # the number from which on a sweep has yet to see the failed runs

    def note_end(self, context: Context, run: RunRecord) -> None:
        """A run has ended."""
        keep_ms = self._keep_ms(is_failed=run.state == FAILED)
        if run.state != FAILED or keep_ms < MAX_KEEP_MS:
            self.times.set((run.key, run.id), context.stamp + keep_ms, None, b"")

    def note_freed(self, context: Context, run: RunRecord) -> None:
        """A run has lost its last holder. It may have expired while it was retained."""
        name = run.key, run.id
        expires = run.state in FINAL or (
            run.state == FAILED and self._keep_ms(is_failed=True) < MAX_KEEP_MS
        )
        if expires and name not in self.times:
            self._set(name, context.stamp)

    def count_deletion(self, context: Context, run: RunRecord) -> None:
        """A run is deleted because its time is over."""
        name = KEEP_FAILED_RUNS if run.state == FAILED else KEEP_RUNS
        self._hosts.retention.count_deletion(context, name)

    def put_off(self, context: Context, failed: RunKey) -> None:
        """Keep a failed run a little beyond its time."""
        self._set(failed, context.stamp + slack_ms(self._keep_ms(is_failed=True)))

    def discard(self, name: RunKey) -> None:
        """Note that a run is to go with its last holder, whatever the settings."""
        self.times.set(name, MAX_KEEP_MS, None, _DISCARDED)

    def is_discarded(self, name: RunKey) -> bool:
        """See `discard`."""
        row = self.times.get(name)
        return row is not None and row.mark == _DISCARDED

    @contextmanager
    def changing_settings(self, context: Context) -> Iterator[None]:
        """Within this, the times of retention may change."""
        former_ms = self._keep_ms(is_failed=False)
        former_failed_ms = self._keep_ms(is_failed=True)
        yield
        if self._keep_ms(is_failed=True) < former_failed_ms:
            self._next_failed = 1
        is_lowered = self._keep_ms(is_failed=False) < former_ms
        if is_lowered and context.level >= Feature.CHANGED_KEEPING and self.times:
            self._next_swept = "", ""

    def due(self) -> int | None:
        """The stamp at which there is work for `take_expired`."""
        return self.times.next() if self._next_swept is None and not self._next_failed else 0

    def take_expired(self, context: Context) -> Iterator[RunKey]:
        """Remove and yield some runs whose time is over."""
        now = context.stamp
        if self._next_swept is not None:
            self._sweep(context)
        elif self._next_failed:
            self._sweep_failed(context)
        for _ in range(EXPIRED_PER_ENTRY):
            if not self.times.is_due(now):
                break
            name, _ = self.times.take(now)
            if (
                context.level >= Feature.CHANGED_KEEPING
                and (left := self._left_ms(context, name)) > 0
            ):
                self._set(name, now + left)
            else:
                yield name

    def _sweep(self, context: Context) -> None:
        now = context.stamp
        rows = list(first(self.times.items(self._next_swept), SWEPT_PER_ENTRY + 1))
        self._next_swept = None
        if len(rows) > SWEPT_PER_ENTRY:
            self._next_swept, _ = rows.pop()
        for name, scheduled in rows:
            if (
                due := now + max(self._left_ms(context, name), 0)
            ) < scheduled.due and not scheduled.mark:
                self._set(name, due)

    def _sweep_failed(self, context: Context) -> None:
        now = context.stamp
        failed = self._by_state.items((FAILED, self._next_failed), (FAILED, maxsize))
        rows = list(first(failed, SWEPT_PER_ENTRY + 1))
        self._next_failed = 0
        if len(rows) > SWEPT_PER_ENTRY:
            (_, self._next_failed), _ = rows.pop()
        for _, name in rows:
            if not self.is_discarded(name):
                self._set(name, now + max(self._left_ms(context, name), 0))

    def _set(self, name: RunKey, stamp: int) -> None:
        self.times.set(name, stamp, None, b"")

    def _left_ms(self, context: Context, name: RunKey) -> int:
        """For how long the present setting still keeps a run."""
        run = self._runs[name]
        return run.changed_ms + self._keep_ms(is_failed=run.state == FAILED) - wall_ms(context)

    def _keep_ms(self, is_failed: bool) -> int:
        retention = self._hosts.retention
        if is_failed:
            return keep_ms_of(retention.keep_s(KEEP_FAILED_RUNS)) or MAX_KEEP_MS
        return int(min(1000 * retention.keep_s(KEEP_RUNS), MAX_KEEP_MS))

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
