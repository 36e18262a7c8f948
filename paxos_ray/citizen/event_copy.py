"""A citizen's copy of the island's events. It outlives the coordinator, which records them."""

from __future__ import annotations

import threading
import time
from pathlib import Path

from paxos_ray.storage.event_file import EventFile
from paxos_ray.wire.events import EventList, Mark, Rows, from_rows, redacted, to_rows


class EventCopy:
    """Keeps the events, on a stored island also beside `citizen_file`. It never takes the citizen's
    lock, and reads the file only when it is first asked, so it cannot delay a write or a start."""

    def __init__(self, citizen_file: Path | None) -> None:
        self.known = EventList()
        self._file = None if citizen_file is None else EventFile(citizen_file)
        self._has_read = False
        self._lock = threading.Lock()

    def exchange(self, rows: Rows, since: Mark | None) -> tuple[Rows, Mark]:
        """Add the caller's events. Returns those that had arrived after the mark `since`, none if
        that is None, and the mark for the next call."""
        known, file = self.known, self._file
        with self._lock:
            self._read_once()
            news = () if since is None else to_rows(known.since(since))
            added = known.merge(from_rows(rows))
            if file is not None and added:
                file.add(added, known.events)
            return news, known.mark

    def redact(self, spared_s: float = 0.0) -> bool:
        """Remove the details that can quote an actor's data, except from the events of the last
        `spared_s` seconds. Later exchanges spread the change. Returns whether the file was
        rewritten."""
        with self._lock:
            self._read_once()
            now = time.time()
            events = [event for event in self.known.events if not 0 <= now - event.time < spared_s]
            self.known.merge(map(redacted, events))
            return self._file is None or self._file.replace(self.known.events)

    def _read_once(self) -> None:
        if self._file is not None and not self._has_read:
            self._has_read = True
            self.known.merge(self._file.read())
