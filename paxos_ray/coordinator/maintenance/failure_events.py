"""Records run failures as events: the first immediately, and later ones in aggregate."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.durable.status import describe_latest_failure
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.wire.events import counted

RUNS_FAILED: Final = "runs_failed"
"""The event kind for run failures."""

FIRST_INTERVAL_S: Final = 60.0
LAST_INTERVAL_S: Final = 3_600.0
"""Bounds on the minimum time between a group's events, which doubles while runs keep failing."""


@dataclass(slots=True)
class _RecordedFailures:
    """Tracks which of a group's failures have been recorded.

    `failures` is the number that events already cover, and `due` is the earliest time for the next
    event.
    """

    failures: int
    due: float = -inf
    interval_s: float = 0.0


class FailureEvents:
    """Records events for the run failures counted in an island's group summaries."""

    def __init__(self, island: str, events: EventRecorder) -> None:
        self._island = island
        self._events = events
        self._groups: dict[str, _RecordedFailures] | None = None

    def on_summaries(self, summaries: Mapping[str, Summary], now: float) -> None:
        """Process the summaries of all groups. `now` is the monotonic time."""
        known = self._inherited(summaries) if self._groups is None else self._groups
        self._groups = {name: known.get(name) or _RecordedFailures(0) for name in summaries}
        for name, recorded in self._groups.items():
            if now >= recorded.due:
                self._check(name, summaries[name], recorded, now)

    def _inherited(self, summaries: Mapping[str, Summary]) -> dict[str, _RecordedFailures]:
        """Return initial counts that skip failures recorded by an earlier coordinator."""
        names = {each.subject for each in self._events.known.events if each.kind == RUNS_FAILED}
        return {
            name: _RecordedFailures(summary.get("failures", 0))
            for name, summary in summaries.items()
            if name in names
        }

    def _check(self, name: str, summary: Summary, recorded: _RecordedFailures, now: float) -> None:
        total = summary.get("failures", 0)
        new = total - recorded.failures
        recorded.failures = total  # the total drops if the group was retired and redeployed
        if new <= 0:
            return
        is_ongoing = now < recorded.due + recorded.interval_s
        doubled_s = min(2 * recorded.interval_s, LAST_INTERVAL_S)
        recorded.interval_s = doubled_s if is_ongoing else FIRST_INTERVAL_S
        recorded.due = now + recorded.interval_s
        title = f"Group {name!r} had {counted(new, 'run failure')}"
        title += "." if new == total else f" since the last such event ({total:,} in total)."
        detail = "None of these runs is still in the failed state."
        if "delivered" in summary:
            detail = "All remaining failed runs have passed their errors to their parents."
        if latest := describe_latest_failure(name, summary):
            command = shlex.join(["paxos-ray", "runs", "ls", self._island, name])
            # The failures that this event counts may have been retried or delivered since.
            detail = f"One of the remaining failed runs is {latest}. "
            detail += f"List them with `{command} --state failed`."
        fields = {"subject": name, "title": title, "detail": detail}
        self._events.record(RUNS_FAILED, "warning", f"{title} {detail}", **fields)
