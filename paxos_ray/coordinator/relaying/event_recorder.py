"""Logs an island's events and keeps them. This needs no Ray, so an embedded island uses it, too."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from paxos_ray.machines.values.reprs import escaped
from paxos_ray.wire.events import EventList, IslandEvent, Severity, event_now

log = logging.getLogger("paxos_ray")

MAX_TEXT_LENGTH = 1_000

_LEVELS = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class EventRecorder:
    """One process's copy of the events of `island`."""

    def __init__(self, island: str) -> None:
        self.known = EventList()
        self._island = island

    def record(self, kind: str, severity: Severity, text: str, **fields: Any) -> None:
        """Publish an event that happens now. `fields` are those of `IslandEvent`."""
        self.publish(event_now(kind, severity, text, **fields))

    def publish(self, event: IslandEvent) -> None:
        """Log an event, and add it to the list."""
        log.log(self._log_level(event), "island %s: %s", self._island, escaped(event.text))
        text, title, detail = map(_shortened, (event.text, event.title, event.detail))
        self.merge([replace(event, text=text, title=title, detail=detail)])

    def merge(self, events: Iterable[IslandEvent]) -> None:
        """Add events without logging them, such as those that another process has recorded."""
        self.known.merge(events)

    def rules_out_loss(self, voters: int) -> bool:
        """Whether it is guaranteed that a failure among this many voters has lost nothing."""
        return False

    def _log_level(self, event: IslandEvent) -> int:
        return _LEVELS[event.severity]


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else text[:MAX_TEXT_LENGTH] + "…"
