"""Parses the times that users pass to functions and commands."""

from contextlib import suppress
from datetime import UTC, date, datetime, tzinfo

from paxos_ray.machines.values.checks import native


def read_time(value: object, zone: tzinfo | None = None) -> datetime | None:
    """Convert a datetime, a date or a string to a UTC datetime, or return None.

    A date means the start of that day. A string must be in ISO 8601 format, and may end with "UTC",
    as in command output. A naive time is interpreted in `zone`, which defaults to the local time
    zone.
    """
    time = native(value)
    with suppress(ValueError, OverflowError, OSError):
        if isinstance(time, str):
            text = time.strip()
            if text.endswith(" UTC"):
                text = text.removesuffix(" UTC")
                zone = UTC
            time = datetime.fromisoformat(text)
        elif isinstance(time, date) and not isinstance(time, datetime):
            time = datetime.fromisoformat(time.isoformat())
        if isinstance(time, datetime):
            return time.replace(tzinfo=time.tzinfo or zone).astimezone(UTC)
    return None
