"""Reads the times that users pass to functions and commands."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, date, datetime, tzinfo

from paxos_ray.machines.values.checks import native


def read_time(value: object, zone: tzinfo | None = None) -> datetime | None:
    """A datetime, the beginning of a date, or one of these as text, in UTC; None for all else.

    A text has the form of ISO 8601, and may end with "UTC", as commands print it. A time without a
    zone is in `zone`, by default the local one."""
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
