"""Decides which citizens are slow, and what is done about them. These functions are pure.

The time of a call cannot tell: the leader applies a method before it answers, and the others
afterwards. So only such delays are compared as do not depend on a citizen's seat.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum
from typing import NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.wire.events import duration

FACTOR = 3.0
"""A slow citizen's delay is more than this many times that of a majority without it."""

MAX_EXTRA_SHARE = 0.4
"""Shares of the time cannot grow by a factor, so they may differ by this much instead."""

SLOW_SCORE = 4
MAX_SCORE = 8
"""Each bad measurement raises a citizen's score, and each good one lowers it. The citizen is slow
from `SLOW_SCORE` on, until the score is 0 again."""


class Cause(Enum):
    """What holds a citizen up. Each can also look like the later ones."""

    PROCESSOR = "processor"
    """Measured as the share of the time in which its process cannot run."""
    SYNC = "sync"
    """Measured as the seconds for a write to its log."""
    READ = "read"
    """Measured as the seconds for reading a row."""
    NETWORK = "network"
    """Measured as the seconds for its fastest answer."""


class Delay(NamedTuple):
    """A citizen's `own` delay, and the `usual` one of a majority without it."""

    cause: Cause
    own: float
    usual: float

    def is_bad(self, computing: float) -> bool:
        """Whether the delay is too long for a citizen that is `computing` for this share of the
        time. Its threads then wait for each other, as during a checkpoint, so more is allowed."""
        if self.cause is Cause.PROCESSOR:
            return self.own > max(self.usual + MAX_EXTRA_SHARE, 0.3 + 2 * computing)
        return self.own > max(FACTOR * self.usual, 0.01 + 0.06 * computing)

    def __str__(self) -> str:
        if self.cause is Cause.PROCESSOR:
            return f"it waits for a processor {self.own:.0%} of the time"
        subject = {
            Cause.SYNC: "a sync of its disk",
            Cause.READ: "a read from its disk",
            Cause.NETWORK: "a round trip from the coordinator",
        }[self.cause]
        return f"{subject} takes {duration(self.own)}, and {duration(self.usual)} at the others"


def compare(
    government: Government, id: str, cause: Cause, delays: Mapping[str, float]
) -> Delay | None:
    """Compare a citizen with the fastest majority of the other voters. None if too few of their
    `delays` are known."""
    others = sorted(delays[each] for each in government.parliament if each != id and each in delays)
    if len(others) < government.quorum:
        return None
    if cause is Cause.NETWORK and id not in government.parliament:
        return None  # a read replica may be far away on purpose
    return Delay(cause, delays[id], others[government.quorum - 1])


class Verdict(NamedTuple):
    """The judgement of a citizen for one cause. If it is slow, `delay` is the last bad one."""

    score: int = 0
    delay: Delay | None = None

    def after(self, delay: Delay, computing: float) -> Verdict:
        """The verdict after another measurement."""
        if not delay.is_bad(computing):
            return Verdict(self.score - 1, self.delay) if self.score > 1 else Verdict()
        score = min(MAX_SCORE, self.score + 1)
        return Verdict(score, delay if self.delay or score >= SLOW_SCORE else None)


def successor(government: Government, slow: Collection[str], ready: Collection[str]) -> str | None:
    """The citizen that should lead next, so that the `slow` ones leave the majority: each handover
    moves them back by one seat. Those that are `ready` answer, and have the state."""
    fast = [id for id in government.parliament if id in ready and id not in slow]
    if len(fast) < government.quorum or not any(id in slow for id in government.majority):
        return None
    return next(id for id in government.minority if id in fast)


def dispensable(government: Government, slow: Collection[str], ready: Collection[str]) -> list[str]:
    """The slow citizens that may be left behind, because the majority works without them."""
    if any(id in slow or id not in ready for id in government.majority):
        return []
    return [id for id in government.citizens if id in slow and id in ready]
