"""The runs that periodic timers have started: a part of `ActorRuns`.

A failed run stays until somebody retries or deletes it. But a timer goes on starting runs, which
would in the end fill the island. So its oldest failed runs make room for the latest.
"""

from __future__ import annotations

from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

MAX_FAILED_OF_TIMER: Final = 100
"""The most failed runs of one timer. It is part of `Feature.JOURNALS_2`, as the next limit is."""

MAX_FAILED_OF_GROUP: Final = 10_000
"""If the timers of a group have more failed runs, each new one replaces one of its timer."""


class TimerRuns:
    """Those runs of periodic timers that have not ended, or have failed and were never retried."""

    __slots__ = ("_failed", "_timers")

    def __init__(self) -> None:
        self._timers: Pages[tuple[str, str], Fields] = Pages()  # (timer's name,) by key and id
        self._failed: Pages[tuple[str, str, int], str] = Pages()  # ids by key, timer and number

    def add(self, run: RunRecord, timer: str) -> None:
        """The timer of this name has started a run."""
        self._timers[run.key, run.id] = (timer,)

    def remove(self, run: RunRecord) -> None:
        """Forget a run, if it is one of these."""
        fields = self._timers.pop((run.key, run.id), None)
        if fields is not None:
            (timer,) = fields
            self._failed.pop((run.key, timer, run.number), None)

    def note_failure(self, run: RunRecord) -> str | None:
        """Any run has failed. Returns the id of another run of its actor that has to make room."""
        fields = self._timers.get((run.key, run.id))
        if fields is None:
            return None
        (timer,) = fields
        self._failed[run.key, timer, run.number] = run.id
        bounds = (run.key, timer, 0), (run.key, timer, maxsize)
        most = 1 if len(self._failed) > MAX_FAILED_OF_GROUP else MAX_FAILED_OF_TIMER
        if self._failed.count(*bounds) <= most:
            return None
        _, oldest = next(self._failed.items(*bounds))
        return oldest

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        return {"runs of timers": Frozen(self._timers)} if self._timers else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`. Then call `note_failure` for each failed run."""
        if "runs of timers" in snapshot:
            self._timers = load_rows(snapshot["runs of timers"], 1)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._timers.let_go() or self._failed.let_go()
