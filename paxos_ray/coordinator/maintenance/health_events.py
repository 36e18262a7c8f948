"""Records events for the alarms, health changes and failed runs in an island's reports."""

import shlex
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from paxos_ray.coordinator.health import (
    Health,
    degrading_alarms_in,
    health_of,
    why_too_small,
    with_address,
)
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.durable.status import describe_latest_failure, status_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.wire.events import IslandEvent, Severity, counted, sentence
from paxos_ray.wire.reports import IslandReport

ALARM_AFTER_S = 5.0
"""How long an alarm must last to be recorded. Slots briefly have no host whenever hosts change."""

ALARM_OVER_AFTER_S = 10.0
"""An alarm that recurs within this time counts as ongoing."""

UNHEALTHY_AFTER_S = 10.0
"""How long an island must be unhealthy before that is recorded. The cause has its own event."""

PLANNED_CHANGE_S = 60.0
"""Replaces `UNHEALTHY_AFTER_S` while an island is launching or scaling without any failure."""

GROWING_S = 600.0
"""How long an island that is adding citizens reports its progress instead of being degraded."""

REJOIN_S = 60.0
"""How long a relay that was isolated may take to reach the voters that joined without it."""

CALM_S = 2.0
"""A survey may have started this long ago, so it may miss the effects of newer failures."""

_SEVERITIES: dict[str, Severity] = {"healthy": "info", "degraded": "warning", "down": "error"}
_CHANGES = frozenset({"launched", "resumed", "scaling", "renewal", "joined", "left"})
"""Event kinds that, like all warnings and errors, are followed by `healthy` once all is well."""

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
    """Records a group's run failures as events: the first immediately, later ones in aggregate."""

    def __init__(self, island: str, events: EventRecorder) -> None:
        self._island = island
        self._events = events
        self._groups: dict[str, _RecordedFailures] | None = None

    def on_report(self, report: IslandReport, now: float) -> None:
        """Process the summaries of all groups. `now` is the monotonic time."""
        summaries = report.groups
        known = self._inherited(summaries) if self._groups is None else self._groups
        self._groups = {name: known.get(name) or _RecordedFailures(0) for name in summaries}
        for name, recorded in self._groups.items():
            if now >= recorded.due:
                self._check(name, summaries[name], recorded, now, report)

    def _inherited(self, summaries: Mapping[str, Summary]) -> dict[str, _RecordedFailures]:
        """Return initial counts that skip failures recorded by an earlier coordinator."""
        names = {each.subject for each in self._events.known.events if each.kind == RUNS_FAILED}
        return {
            name: _RecordedFailures(summary.get("failures", 0))
            for name, summary in summaries.items()
            if name in names
        }

    def _check(
        self,
        name: str,
        summary: Summary,
        recorded: _RecordedFailures,
        now: float,
        report: IslandReport,
    ) -> None:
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
            detail += with_address(f"List them with `{command} --state failed`.", report)
        fields = {"subject": name, "title": title, "detail": detail}
        self._events.record(RUNS_FAILED, "warning", f"{title} {detail}", **fields)


class HealthEvents:
    """Turns an island's reports into events. `hurry` requests the next report early."""

    def __init__(
        self,
        island: str,
        events: EventRecorder,
        hurry: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._island = island
        self._events = events
        self._hurry = hurry
        self._clock = clock
        self._alarms: dict[str, float] = {}  # when each recorded alarm was last seen
        self._new_alarms: dict[str, float] = {}  # when each unrecorded alarm was first seen
        self._health: tuple[Health, float] = "healthy", clock()  # the health and when it began
        self._progress_at = -inf  # when the progress of a growing island was last recorded
        self._failures = FailureEvents(island, events)

    def resume(self) -> None:
        """Adopt the alarms that the recorded events show as still active."""
        kinds = {event.subject: event.kind for event in self._events.known.events}
        self._alarms = {name: self._clock() for name, kind in kinds.items() if kind == "alarm"}

    def on_report(self, report: IslandReport) -> None:
        """Record the changes since the previous report."""
        self._check_alarms(report)
        self._check_health(report)
        if report.citizen_reports:  # otherwise the groups are unknown
            self._failures.on_report(report, self._clock())

    def _check_alarms(self, report: IslandReport) -> None:
        now = self._clock()
        alarms = {alarm.name: alarm.text for alarm in degrading_alarms_in(self._island, report)}
        self._new_alarms = {
            name: self._new_alarms.get(name, now) for name in alarms if name not in self._alarms
        }
        for name, line in alarms.items():
            if name in self._alarms:
                self._alarms[name] = now
            elif now - self._new_alarms[name] >= ALARM_AFTER_S:
                self._alarms[name] = now
                fields = {
                    "subject": name,
                    "title": f"Alarm about {name}.",
                    "detail": sentence(line),
                }
                self._events.record("alarm", "warning", sentence(f"Alarm: {line}"), **fields)
            else:
                self._hurry()
        for name, seen_at in list(self._alarms.items()):
            if not report.citizen_reports:  # no data, so assume that it is still active
                self._alarms[name] = now
            elif now - seen_at >= ALARM_OVER_AFTER_S:
                del self._alarms[name]
                text = f"The alarm about {name} has cleared."
                self._events.record("alarm_ended", "info", text, subject=name)

    def _check_health(self, report: IslandReport) -> None:
        now, (health, reason) = self._clock(), health_of(self._island, report)
        if health != self._health[0]:
            self._health = health, now
        wall_time = time.time()  # another node's clock may be ahead
        past = [e for e in self._events.known.events if e.time <= wall_time]
        recorded, later = _last_health([event for event in past if event.kind != RUNS_FAILED])
        causes = [event for event in later if event.severity != "info" or event.kind in _CHANGES]
        if health == "healthy":
            if (recorded == health and not causes) or self._alarms:
                return
            is_calm = all(e.severity == "info" or wall_time - e.time > CALM_S for e in causes)
            is_due = report.progress.shaped and is_calm and not _lists_dead_host(report, causes)
        elif recorded == health or (health == "degraded" and report.starting_groups):
            return
        elif health == "down" and _has_just_regained_quorum(past, wall_time):
            return  # the survey may have started before that
        elif health == "down" and self._events.was_isolated_after(wall_time - REJOIN_S):
            return  # the survey only shows what this relay can reach
        else:
            lacks_only_citizens = reason == why_too_small(report)
            is_planned = {event.severity for event in causes} == {"info"}
            is_planned |= lacks_only_citizens and report.is_growth_planned
            waited_s, underway = now - self._health[1], report.progress.underway
            is_due = waited_s >= (PLANNED_CHANGE_S if is_planned else UNHEALTHY_AFTER_S)
            is_growing = is_planned and underway and lacks_only_citizens
            if is_due and is_growing and waited_s < GROWING_S:
                if now - self._progress_at >= PLANNED_CHANGE_S:
                    self._progress_at = now
                    text = f"The island is still growing: {'; '.join(underway)}."
                    self._events.record("scaling", "info", text)
                return
        if is_due:
            self._events.record(health, _SEVERITIES[health], f"The island is {health}. {reason}")
        elif health == "healthy" or now - self._health[1] < UNHEALTHY_AFTER_S:
            self._hurry()


def _lists_dead_host(report: IslandReport, events: list[IslandEvent]) -> bool:
    """Return whether the report is out of date. A host is listed until a write removes it."""
    dead = {event.subject for event in events if event.kind == "host_died"}
    groups = (status_of(name, summary) for name, summary in report.groups.items())
    return bool(dead) and any(host.id in dead for group in groups for host in group.hosts)


def _has_just_regained_quorum(events: list[IslandEvent], wall_time: float) -> bool:
    since = wall_time - UNHEALTHY_AFTER_S
    return any(event.kind == "quorum_regained" and event.time > since for event in events)


def _last_health(recorded: list[IslandEvent]) -> tuple[str | None, list[IslandEvent]]:
    """Return the most recently recorded health and the events since then."""
    for index in reversed(range(len(recorded))):
        if recorded[index].kind in _SEVERITIES:
            return recorded[index].kind, recorded[index + 1 :]
    return None, recorded
