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
    """Those runs of periodic timers that have not ended, or have failed and were never retried."""

    __slots__ = ("_failed", "_tables", "_timers")

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._timers = tables.runs_of_timers
        self._failed = tables.failed_of_timers

    def add(self, run: RunRecord, timer: str) -> None:
        """The timer of this name has started a run."""
        self._timers.put((run.key, run.id), (timer,))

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
        _, oldest = next(self._failed.items(*span(run.key, timer.value)))
        return oldest.value
