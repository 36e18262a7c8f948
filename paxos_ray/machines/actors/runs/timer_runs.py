"""The runs that periodic timers have started: a part of `ActorRuns`.

A failed run stays until somebody retries or deletes it. But a timer goes on starting runs, which
would in the end fill the island. So its oldest failed runs make room for the latest.
"""

from __future__ import annotations

from typing import Final

from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

MAX_FAILED_OF_TIMER: Final = 100
"""The most failed runs of one timer. It is part of `Feature.JOURNALS_2`, as the next limit is."""

MAX_FAILED_OF_GROUP: Final = 10_000
"""If the timers of a group have more failed runs, each new one replaces one of its timer."""


class TimerRuns:
    """The runs of periodic timers, and of their handlers, that have not ended or have failed."""

    __slots__ = ("_failed", "_tables", "_timers")

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._timers = tables.runs_of_timers
        self._failed = tables.failed_of_timers

    def add(self, run: RunRecord, timer: str) -> None:
        """The timer of this name has started a run."""
        self._timers.put((run.key, run.id), (timer,))

    def add_handler(self, handler: RunRecord, failed: RunRecord) -> None:
        """Bound the failed handlers of a timer's runs, as if they had a timer of their own."""
        if (timer := self._timers.get((failed.key, failed.id))) is not None:
            self.add(handler, f"{timer.value}\0handler")

    def note_retry(self, run: RunRecord) -> None:
        """Any run is retried. If it fails again, it still counts for its timer."""
        if (timer := self._timers.get((run.key, run.id))) is not None:
            self._failed.pop((run.key, timer.value, run.number))

    def remove(self, run: RunRecord) -> None:
        """Forget a run, if it is one of these."""
        if (timer := self._timers.pop((run.key, run.id))) is not None:
            self._failed.pop((run.key, timer.value, run.number))

    def note_failure(self, run: RunRecord) -> str | None:
        """Any run has failed. Returns the id of another run of its actor that has to make room."""
        if (timer := self._timers.get((run.key, run.id))) is None:
            return None
        self._failed.put((run.key, timer.value, run.number), (run.id,))
        most = 1 if len(self._failed) > MAX_FAILED_OF_GROUP else MAX_FAILED_OF_TIMER
        if self._tables.failed_per_timer[run.key, timer.value] <= most:
            return None
        ids = (id for _, (id,) in self._failed.items(*span(run.key, timer.value)))
        return next(id for id in ids if id != run.id)  # a retried run may be the oldest
