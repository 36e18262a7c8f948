"""The periodic coordinator tasks that a single-citizen island needs."""

import logging
import time
from collections import Counter, deque
from collections.abc import Iterable
from itertools import count
from math import inf
from pathlib import Path
from typing import Any, override

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.coordinator.maintenance.group_events import GroupEvents
from paxos_ray.coordinator.maintenance.health_events import HealthEvents
from paxos_ray.coordinator.maintenance.lost_values import (
    MAX_NAMED,
    Lacking,
    describe_lost,
    record_lost,
)
from paxos_ray.coordinator.maintenance.samples import QueueMeter, SampleHistory, Second
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.local.server import Done
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.storage.event_file import EventFile
from paxos_ray.system import real_time
from paxos_ray.wire.events import IslandEvent, sentence, to_rows
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.messages import READ, WRITE
from paxos_ray.wire.reports import IslandReport, Sample

SAMPLES_PER_SURVEY = 5
"""Number of samples per survey while no one is requesting samples."""

MAX_SAMPLES_PER_SURVEY = 60
"""Maximum number of samples between surveys of an idle island.

A survey's cost grows with the number of groups, so an idle island is surveyed at a rate of one
group per sample, up to this limit.
"""

MAX_SWEEP_SHARE = 0.002
"""Maximum fraction of a core spent on sweeps, which read all large-value references."""

KEPT_RESTARTS = 20
"""How many restart events to keep per kind and subject.

A reloader restarts the program on every edit.
"""

_RESTART_KINDS = frozenset({"resumed", "shutdown", "healthy", "actors_deployed"})

_LOG_LEVELS = {"alarm": logging.WARNING, "disk": logging.ERROR, "values_lost": logging.ERROR}
"""Log levels for warning and error events. The rest are routine or already logged."""

_MAX_DURATIONS = 50_000  # more than one second's worth of writes


class CallMeter:
    """The `MeasuredQueue` of an embedded island. Thread-safe."""

    def __init__(self) -> None:
        self.answered = {WRITE: 0, READ: 0}
        self.write_s: deque[float] = deque(maxlen=_MAX_DURATIONS)
        self._numbers = count()
        self._open_writes: dict[int, float] = {}  # arrival times
        self._written_at = -inf

    def timed(self, kind: str, done: Done) -> Done:
        """Record the start of a call and return the callback to use instead of `done`."""
        number = next(self._numbers)
        if kind == WRITE:
            self._open_writes[number] = real_time.monotonic()

        def on_answer(result: Any, error: Exception | None) -> None:
            self.answered[kind] += 1
            if kind == WRITE:
                self._written_at = real_time.monotonic()
                self.write_s.append(self._written_at - self._open_writes.pop(number))
            done(result, error)

        return on_answer

    def take_waiting_since(self) -> float | None:
        """Return the arrival time of the oldest pending write, if any."""
        return min(self._open_writes.copy().values(), default=None)

    @property
    def stalled_s(self) -> float:
        """How long writes have been pending without any completing."""
        since = self.take_waiting_since()
        return 0.0 if since is None else real_time.monotonic() - max(since, self._written_at)


class EventHistory(EventRecorder):
    """Records an island's events in its citizen's `EventCopy`."""

    def __init__(self, island: str, copy: EventCopy, citizen_file: Path) -> None:
        super().__init__(island)
        _drop_old_restarts(citizen_file)
        self._copy = copy
        self.known = copy.known
        self.merge(())  # reads the file

    @override
    def merge(self, events: Iterable[IslandEvent]) -> None:
        self._copy.exchange(to_rows(events), None)

    @override
    def _log_level(self, event: IslandEvent) -> int:
        if event.severity == "info":
            return logging.DEBUG
        return _LOG_LEVELS.get(event.kind, logging.DEBUG)


def _drop_old_restarts(citizen_file: Path) -> None:
    stored = EventFile(citizen_file).read()
    counts: Counter[tuple[str, str, str]] = Counter()
    kept = []
    for event in reversed(stored):
        key = event.kind, event.severity, event.subject
        counts[key] += 1
        if event.kind not in _RESTART_KINDS or counts[key] <= KEPT_RESTARTS:
            kept.append(event)
    # Rewrite rarely, because a crash during a rewrite could lose all events.
    if len(stored) - len(kept) >= KEPT_RESTARTS:
        kept.reverse()
        EventFile(citizen_file).add(kept, kept)  # an unread `EventFile` is rewritten


class Maintenance:
    """Maintains an island's events and samples. Not thread-safe."""

    def __init__(self, citizen: Citizen, meter: CallMeter) -> None:
        assert citizen.persistence is not None
        island = citizen.state.settings.island
        file = citizen.persistence.disk.file.path
        self.events = EventHistory(island, citizen.status.event_copy, file)
        self.lost_values: Lacking = {}
        self._values = citizen.large_values
        self._sweep_at = 0.0
        self._group_count = 0
        self._group_events: GroupEvents | None = None
        self._health_events = HealthEvents(island, self.events, self._hurry)
        self._meter = QueueMeter(meter, real_time.monotonic())
        self._seconds: list[Second] = []
        self._history = SampleHistory()
        self._is_hurried = True
        self._why_writes_wait = ""

    def begin(self, start: IslandEvent, groups: dict[str, Summary]) -> None:
        """Record the island's start event and its initial groups."""
        self.events.publish(start)
        self._health_events.resume()
        self._group_events = GroupEvents(self.events)
        self.check_groups(groups)

    def is_survey_due(self, is_idle: bool) -> bool:
        """Return whether `on_report` should be called now.

        `is_idle` means that nothing has changed or run since the last report.
        """
        samples = SAMPLES_PER_SURVEY
        if is_idle and not self._why_writes_wait:
            samples = max(samples, min(self._group_count, MAX_SAMPLES_PER_SURVEY))
        return self._is_hurried or len(self._seconds) >= samples

    def describe(self) -> list[str]:
        """Return lines for the island's status."""
        return [describe_lost(self.lost_values)] if self.lost_values else []

    def samples(self, since: float) -> tuple[Sample, ...]:
        """Return the samples after the wall time `since`, and schedule fresh ones."""
        self._hurry()
        return self._history.since(since)

    def end_second(self) -> None:
        """Measure the calls made since this method last ran."""
        self._seconds.append(self._meter.take(real_time.monotonic(), time.time()))

    def check_groups(self, groups: dict[str, Summary]) -> None:
        """Record how the groups have changed."""
        if self._group_events is not None:
            self._group_events.on_summaries(groups)

    def check_disk(self, why: str) -> None:
        """Record an event when the disk fills up or has space again.

        `why` explains why writes are blocked, and is empty if they are not.
        """
        if why and not self._why_writes_wait:
            fields = {"title": "The disk is full.", "detail": sentence(why)}
            self.events.record("disk", "error", f"The disk is full: {why}.", **fields)
        elif self._why_writes_wait and not why:
            self.events.record("disk", "info", "Writes are no longer blocked by a full disk.")
        self._why_writes_wait = why

    def sweep_values(self) -> Lacking | None:
        """Delete unused large values and return the lost ones, or None if no sweep is due.

        Other threads may use this object during the sweep.
        """
        if real_time.monotonic() < self._sweep_at:
            return None
        began = time.thread_time()
        _, contents, keys = self._values.report_lacking(MAX_NAMED + len(self.lost_values))
        self._sweep_at = real_time.monotonic() + (time.thread_time() - began) / MAX_SWEEP_SHARE
        return {Content(*content): each for content, each in zip(contents, keys, strict=True)}

    def on_report(self, report: IslandReport, lost: Lacking | None) -> None:
        """Add the samples since the previous report and record any changes.

        `lost` is the result of `sweep_values`.
        """
        self._is_hurried = False
        self._group_count = len(report.groups)
        self._history.add(self._seconds, report)
        self._seconds = []
        self._health_events.on_report(report)
        if lost is not None:
            new = {value: keys for value, keys in lost.items() if value not in self.lost_values}
            if new:
                record_lost(self.events, new)
            self.lost_values = lost

    def _hurry(self) -> None:
        self._is_hurried = True
