"""A citizen's copy of the island's events, which outlives the coordinator recording them."""

import threading
import time
from pathlib import Path

from paxos_ray.storage.event_file import EventFile
from paxos_ray.wire.events import EventList, Mark, Rows, from_rows, redacted, to_rows


class EventCopy:
    """Keeps the events in memory and, on a stored island, next to `citizen_file`.

    This class never takes the citizen's lock and reads the file on first use, so it cannot delay
    writes or startup.
    """

    def __init__(self, citizen_file: Path | None) -> None:
        self.known = EventList()
        self._file = None if citizen_file is None else EventFile(citizen_file)
        self._has_read = False
        self._lock = threading.Lock()

    def exchange(self, rows: Rows, since: Mark | None) -> tuple[Rows, Mark]:
        """Merge the caller's events, and return new events and a mark for the next call.

        The returned events are those that had arrived after the mark `since`. If `since` is None,
        no events are returned.
        """
        known, file = self.known, self._file
        with self._lock:
            self._read_once()
            news = () if since is None else to_rows(known.since(since))
            added = known.merge(from_rows(rows))
            if file is not None and added:
                file.add(added, known.events)
            return news, known.mark

    def redact(self, spared_s: float = 0.0) -> bool:
        """Remove event details that could quote an actor's data.

        Events from the last `spared_s` seconds are left intact. Later exchanges propagate the
        change. Returns whether the file was rewritten.
        """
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
