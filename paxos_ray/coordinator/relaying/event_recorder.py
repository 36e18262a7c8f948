"""Logs and stores an island's events. Does not need Ray, so embedded islands use it too."""

import logging
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system.logs import log
from paxos_ray.wire.events import EventList, IslandEvent, Severity, event_now

MAX_TEXT_LENGTH = 1_000

_LEVELS = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class EventRecorder:
    """One process's copy of an island's events."""

    def __init__(self, island: str) -> None:
        self.known = EventList()
        self._island = island

    def record(self, kind: str, severity: Severity, text: str, **fields: Any) -> None:
        """Publish an event with the current time. `fields` sets other `IslandEvent` fields."""
        self.publish(event_now(kind, severity, text, **fields))

    def publish(self, event: IslandEvent) -> None:
        """Log an event and add it to the list."""
        log.log(self._log_level(event), "island %s: %s", self._island, escaped(event.text))
        text, title, detail = map(_shortened, (event.text, event.title, event.detail))
        self.merge([replace(event, text=text, title=title, detail=detail)])

    def merge(self, events: Iterable[IslandEvent]) -> None:
        """Add events without logging them, such as events recorded by another process."""
        self.known.merge(events)

    def rules_out_loss(self, voters: int) -> bool:
        """Return whether a failure among this many voters is guaranteed to have lost no data."""
        return False

    def was_isolated_after(self, time: float) -> bool:
        """Return whether this process was cut off after `time` while another had a majority."""
        return False

    def _log_level(self, event: IslandEvent) -> int:
        return _LEVELS[event.severity]


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else text[:MAX_TEXT_LENGTH] + "…"
