"""Idle-actor definitions shared by hosts and the store. See `runs.idle_actors`."""

from math import inf
from typing import Final, NamedTuple

MAX_KEEP_MS: Final = 1 << 50


def keep_ms_of(keep_s: float) -> int:
    """Convert an opt-in retention period to milliseconds, with 0 meaning forever."""
    return 0 if keep_s == inf else int(min(1000 * keep_s, MAX_KEEP_MS))


def slack_ms(keep_ms: int) -> int:
    """Return the tolerance for a retention period. Part of `Feature.RETENTION`."""
    return keep_ms // 20 + 1


class IdleCheck(NamedTuple):
    """When the store next checks an actor (see `Schedule`).

    The actor's runs with IDs below `next_run` are known to be completed or cancelled.
    """

    number: int
    due: int
    every: None
    next_run: str


class Watch(NamedTuple):
    """Records that a slot's owners have reported actor activity without a gap.

    Attributes:
        keep_ms: The retention period that they report for.
        ready: The stamp at which they will have reported for long enough.
        vacant_since: If the slot has no owner, the stamp at which it became vacant.
    """

    keep_ms: int
    ready: int
    vacant_since: int = 0
