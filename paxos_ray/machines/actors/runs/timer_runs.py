"""Tracks runs started by periodic timers. Part of `ActorRuns`.

A failed run is normally kept until it is retried or deleted. A timer keeps starting runs, which
would eventually fill the island, so its oldest failed runs are evicted in favor of the newest.
"""

from typing import Final

from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

MAX_FAILED_OF_TIMER: Final = 100
"""The limit on failed runs per timer. Both limits here are part of `Feature.JOURNALS_2`."""

MAX_FAILED_OF_GROUP: Final = 10_000
"""Above this many failed timer runs in a group, each new one evicts one of its timer's."""


class TimerRuns:
    """The open or failed runs of periodic timers and of their handlers."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._timers = tables.runs_of_timers
        self._failed = tables.failed_of_timers

    def add(self, run: RunRecord, timer: str) -> None:
        """Record that the named timer started a run."""
        self._timers.put((run.key, run.id), (timer,))

    def add_handler(self, handler: RunRecord, failed: RunRecord) -> None:
        """Bound the failed handlers of a timer's runs, as if they had a timer of their own."""
        if (timer := self._timers.get((failed.key, failed.id))) is not None:
            self.add(handler, f"{timer.value}\0handler")

    def note_retry(self, run: RunRecord) -> None:
        """Handle any run's retry. If it fails again, it still counts toward its timer."""
        if (timer := self._timers.get((run.key, run.id))) is not None:
            self._failed.pop((run.key, timer.value, run.number))

    def remove(self, run: RunRecord) -> None:
        """Stop tracking a run, if it is tracked."""
        if (timer := self._timers.pop((run.key, run.id))) is not None:
            self._failed.pop((run.key, timer.value, run.number))

    def note_failure(self, run: RunRecord) -> str | None:
        """Handle any run's failure. Returns the ID of a run to evict from its actor, if any."""
        if (timer := self._timers.get((run.key, run.id))) is None:
            return None
        self._failed.put((run.key, timer.value, run.number), (run.id,))
        most = 1 if len(self._failed) > MAX_FAILED_OF_GROUP else MAX_FAILED_OF_TIMER
        if self._tables.failed_per_timer[run.key, timer.value] <= most:
            return None
        ids = (id for _, (id,) in self._failed.items(*span(run.key, timer.value)))
        return next(id for id in ids if id != run.id)  # a retried run may be the oldest
