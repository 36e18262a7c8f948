"""Pure functions that decide which citizens are slow and what to do about them.

Call latency is not a usable signal, because the leader applies a method before it responds and the
other citizens apply it afterward. Only delays that are independent of a citizen's role are
compared.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.wire.events import duration

FACTOR = 3.0
"""A citizen is slow if its delay exceeds this multiple of the delay of a majority without it."""

MAX_EXTRA_SHARE = 0.4
"""The allowed difference between time fractions, which are bounded and so cannot use a factor."""

SLOW_SCORE = 4
MAX_SCORE = 8
"""The thresholds for a citizen's slowness score.

Each bad measurement raises the score, and each good one lowers it. A citizen counts as slow from
when it reaches `SLOW_SCORE` until its score returns to 0.
"""


class Cause(Enum):
    """The reason that a citizen is slow. Each cause can also look like the ones after it."""

    PROCESSOR = "processor"
    """Measured as the fraction of time that the citizen's process cannot run."""
    SYNC = "sync"
    """Measured as the latency of a log write, in seconds."""
    READ = "read"
    """Measured as the latency of a row read, in seconds."""
    NETWORK = "network"
    """Measured as the citizen's fastest response time, in seconds."""


class Delay(NamedTuple):
    """A citizen's delay (`own`) and the delay of a majority without it (`usual`)."""

    cause: Cause
    own: float
    usual: float

    def is_bad(self, computing: float) -> bool:
        """Return whether the delay is too long.

        `computing` is the fraction of time that the citizen spends computing. Its threads then wait
        for each other, as during a checkpoint, so a longer delay is allowed.
        """
        if self.cause is Cause.PROCESSOR:
            return self.own > max(self.usual + MAX_EXTRA_SHARE, 0.3 + 2 * computing)
        return self.own > max(FACTOR * self.usual, 0.01 + 0.06 * computing)

    def __str__(self) -> str:
        if self.cause is Cause.PROCESSOR:
            return f"it waits for a CPU {self.own:.0%} of the time"
        subject = {
            Cause.SYNC: "an fsync",
            Cause.READ: "a disk read",
            Cause.NETWORK: "a round trip from the coordinator",
        }[self.cause]
        return (
            f"{subject} takes {duration(self.own)}, compared with {duration(self.usual)} on the "
            "other replicas"
        )


def compare(
    government: Government, id: str, cause: Cause, delays: Mapping[str, float]
) -> Delay | None:
    """Compare a citizen with the fastest majority of the other voters.

    Returns None if too few of their delays are known.
    """
    others = sorted(delays[each] for each in government.parliament if each != id and each in delays)
    if len(others) < government.quorum:
        return None
    if cause is Cause.NETWORK and id not in government.parliament:
        return None  # a read replica may be far away on purpose
    return Delay(cause, delays[id], others[government.quorum - 1])


class Verdict(NamedTuple):
    """A citizen's score for one cause. While it is slow, `delay` is its last bad delay."""

    score: int = 0
    delay: Delay | None = None

    def after(self, delay: Delay, computing: float) -> Verdict:
        """Return the verdict after another measurement."""
        if not delay.is_bad(computing):
            return Verdict(self.score - 1, self.delay) if self.score > 1 else Verdict()
        score = min(MAX_SCORE, self.score + 1)
        return Verdict(score, delay if self.delay or score >= SLOW_SCORE else None)


def successor(government: Government, slow: Collection[str], ready: Collection[str]) -> str | None:
    """Return the citizen that should lead next so that slow citizens leave the majority.

    Each handover moves them back one seat. `ready` lists the citizens that are responding and have
    the state.
    """
    fast = [id for id in government.parliament if id in ready and id not in slow]
    if len(fast) < government.quorum or not any(id in slow for id in government.majority):
        return None
    return next(id for id in government.minority if id in fast)


def dispensable(government: Government, slow: Collection[str], ready: Collection[str]) -> list[str]:
    """Return the slow citizens that can be left behind because the majority works without them."""
    if any(id in slow or id not in ready for id in government.majority):
        return []
    return [id for id in government.citizens if id in slow and id in ready]
