"""An embedded island's events, persisted in its citizen's file."""

import logging
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import override

from paxos_ray.citizen.event_copy import EventCopy
from paxos_ray.coordinator.relaying.event_recorder import EventRecorder
from paxos_ray.storage.event_file import EventFile
from paxos_ray.wire.events import IslandEvent, to_rows

KEPT_RESTARTS = 20
"""How many restart events to keep per kind and subject.

A reloader restarts the program on every edit.
"""

_RESTART_KINDS = frozenset({"resumed", "shutdown", "healthy", "actors_deployed"})

_LOG_LEVELS = {"alarm": logging.WARNING, "disk": logging.ERROR, "values_lost": logging.ERROR}
"""Log levels for warning and error events. The rest are routine or already logged."""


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
