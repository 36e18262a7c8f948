"""What hosts and the store share about idle actors: see `runs.idle_actors`."""

from __future__ import annotations

from math import inf
from typing import Final, NamedTuple

MAX_KEEP_MS: Final = 1 << 50


def keep_ms_of(keep_s: float) -> int:
    """A time of retention that is off by default. It is 0 if all is kept for ever."""
    return 0 if keep_s == inf else int(min(1000 * keep_s, MAX_KEEP_MS))


def slack_ms(keep_ms: int) -> int:
    """How exact a time of retention is. It is part of `Feature.RETENTION`."""
    return keep_ms // 20 + 1


class IdleCheck(NamedTuple):
    """When the store next looks at an actor: see `Schedule`. Its runs with ids below `next_run`
    are known to have completed or been cancelled."""

    number: int
    due: int
    every: None
    next_run: str


class Watch(NamedTuple):
    """The owners of a slot have reported the uses of its actors for this `keep_ms`, without a gap.
    From the stamp `ready` on, they have done so for long enough. If the slot has no owner, it has
    been `vacant_since` that stamp."""

    keep_ms: int
    ready: int
    vacant_since: int = 0
