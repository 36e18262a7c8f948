"""The file that stores a citizen's copy of the island's events.

Events are appended as JSON Lines without fsync. The file may be missing or damaged, and errors in
accessing it are never raised.
"""

import json
import os
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from types import NoneType
from typing import get_args
from zlib import crc32

from paxos_ray.system.files import sync_to_disk
from paxos_ray.system.logs import log
from paxos_ray.wire.events import MAX_EVENTS, IslandEvent, Severity, completed

VERSION = 2

MAX_LINES = 2 * MAX_EVENTS
"""The file is rewritten when it would exceed this many lines."""

_HEADER = json.dumps({"format": "paxos_ray events", "version": VERSION}).encode()
_SUM = b', "sum": '
_MAX_BYTES = 16 << 20  # the most that is read from a file
_MAX_SECONDS = 2.0**37  # later times cannot be converted to a date
_TYPES_IN_1: dict[str, tuple[type, ...]] = {
    "time": (float,),
    "pause_s": (float, NoneType),
    **dict.fromkeys(("kind", "severity", "text", "subject", "id"), (str,)),
    **dict.fromkeys(("citizen", "node_id", "replaces"), (str, NoneType)),
}
_TYPES = {
    **_TYPES_IN_1,
    **dict.fromkeys(("title", "detail"), (str,)),
    **dict.fromkeys(("role", "address"), (str, NoneType)),
    **dict.fromkeys(("nothing_lost", "lacks_past"), (bool,)),
}


class EventFile:
    """The event file next to `citizen_file`. All releases delete the two together."""

    def __init__(self, citizen_file: Path) -> None:
        self.path = citizen_file.with_name(citizen_file.name + "-events")
        self._citizen_file = citizen_file
        self._lines = MAX_LINES  # forces a rewrite if the file was never read
        self._has_failed = False

    def read(self) -> list[IslandEvent]:
        """Return the events from all intact lines."""
        try:
            with open(self.path, "rb", opener=_open) as file:
                header, *lines = (file.read(_MAX_BYTES) or b"").split(b"\n")
        except OSError:
            return []
        if header == _HEADER:
            self._lines = len(lines)
        return list(filter(None, map(_parse, lines)))

    def add(self, new: Sequence[IslandEvent], all_events: Sequence[IslandEvent]) -> None:
        """Append the `new` events, or rewrite the file with `all_events`."""
        appends = self._lines + len(new) <= MAX_LINES
        events = new if appends else all_events
        # Write the newline first so that it terminates a line truncated by a crash.
        lines = b"".join(b"\n" + _line_of(event) for event in events)
        try:
            if self._citizen_file.exists():  # otherwise, the citizen has left the island
                with open(self.path, "ab" if appends else "wb", opener=_open) as file:
                    file.write(lines if appends else _HEADER + lines)
        except OSError as error:
            if not self._has_failed:
                log.warning("the island's events cannot be stored: %s", error)
            self._lines, self._has_failed = MAX_LINES, True
        else:
            self._lines = len(events) + (self._lines if appends else 0)

    def replace(self, events: Sequence[IslandEvent]) -> bool:
        """Durably replace the file's contents with these events. Returns True on success."""
        draft = Path(f"{self.path}.part")
        try:
            if self._citizen_file.exists():
                with open(draft, "wb", opener=_open) as file:
                    file.write(b"\n".join([_HEADER, *map(_line_of, events)]))
                sync_to_disk(draft)
                draft.replace(self.path)
        except OSError:
            return False
        self._lines = len(events)
        return True


def _open(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK, 0o600)


def _line_of(event: IslandEvent) -> bytes:
    fields = json.dumps(asdict(event)).encode().removesuffix(b"}")
    return b"%b%b%d}" % (fields, _SUM, crc32(fields))


def _parse(line: bytes) -> IslandEvent | None:
    """Parse a line into an event, or return None if it is damaged."""
    before, has_sum, checksum = line.rpartition(_SUM)
    try:
        stored = json.loads(line)
        is_version_1 = not has_sum and "title" not in stored
        if not is_version_1 and checksum != b"%d}" % crc32(before):
            return None
        fields = {name: stored[name] for name in (_TYPES_IN_1 if is_version_1 else _TYPES)}
    except ValueError, LookupError, TypeError, RecursionError:
        return None
    if any(type(value) not in _TYPES[name] for name, value in fields.items()):
        return None
    event = completed(IslandEvent(**fields)) if is_version_1 else IslandEvent(**fields)
    has_times = all(0 <= seconds < _MAX_SECONDS for seconds in (event.time, event.pause_s or 0))
    return event if has_times and event.severity in get_args(Severity) else None
