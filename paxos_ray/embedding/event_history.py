"""The events of an embedded island, which outlast its process in the file of its citizen."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from typing_extensions import override

from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.storage.event_file import EventFile
from paxos_ray.wire.events import IslandEvent, to_rows

KEPT_RESTARTS = 20
"""A reloader restarts the program at each edit. Of the events that this causes, only this many of
each kind and subject are kept."""

_OF_RESTARTS = frozenset({"resumed", "shutdown", "healthy", "actors_deployed"})

_LOG_LEVELS = {"alarm": logging.WARNING, "disk": logging.ERROR, "values_lost": logging.ERROR}
"""For warnings and errors. All other events are routine, or repeat what has been logged."""


class EventHistory(EventRecorder):
    """Records the events of `island` in the `copy` of the citizen that has this file."""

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
        if event.kind not in _OF_RESTARTS or counts[key] <= KEPT_RESTARTS:
            kept.append(event)
    if len(stored) - len(kept) >= KEPT_RESTARTS:  # a crash in each rewrite could lose them all
        kept.reverse()
        EventFile(citizen_file).add(kept, kept)  # one that has not been read is written anew
