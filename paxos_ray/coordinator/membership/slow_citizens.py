"""Keeps slow citizens from delaying the island.

Pure functions decide which citizens are slow and what to do about them.

Call latency is not a usable signal, because the leader applies a method before it responds and the
other citizens apply it afterward. Only delays that are independent of a citizen's role are
compared.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import NamedTuple

from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.system.logs import log
from paxos_ray.wire.events import duration
from paxos_ray.wire.messages import Pace
from paxos_ray.wire.reports import SlowCitizen
from paxos_ray.wire.settings import absence_bytes

CHECK_INTERVAL_S = 0.25

COMPARABLE_S = 10.0
"""The maximum age of the measurements that are compared."""

FORGET_AFTER_S = 120.0
"""A verdict expires after this long without a comparison, as on an island without writes."""

HANDOVER_LIMIT_S = 2.0
"""How long to wait for a handover before forcing an election.

A leader hands over only while all citizens are healthy.
"""

BYPASS_S = 1.0
"""How long each bypass decision withholds requests from a citizen."""

LEAVE_AFTER_S = 30.0
"""How long the coordinator stays on a node with a slow disk before moving to rejoin the leader."""

_MOSTLY_LOCKED = 0.5  # at this fraction, even the fastest call may have waited for a method
_OFTEN_STARVED = 0.2  # at this fraction, even the fastest call may have waited for CPU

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


def choose_successor(
    government: Government, slow: Collection[str], ready: Collection[str]
) -> str | None:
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


class _Measurement(NamedTuple):
    value: float
    at: float


@dataclass
class _History:
    """One citizen's measurements and verdicts. Times are event loop times, in seconds."""

    measurements: dict[Cause, _Measurement] = field(default_factory=dict)
    verdicts: dict[Cause, Verdict] = field(default_factory=dict)
    judged_at: dict[Cause, float] = field(default_factory=dict)
    slow_since: float = inf
    log_weight: int = 0
    has_state: bool = True

    @property
    def delay(self) -> Delay | None:
        """The delay that makes the citizen count as slow, if any."""
        delays = (self.verdicts[cause].delay for cause in Cause if cause in self.verdicts)
        return next(filter(None, delays), None)


class SlowCitizens:
    """Runs in the coordinator and compares the speed of the island's citizens."""

    def __init__(self, router: Router, nodes: Nodes) -> None:
        self._router = router
        self._nodes = nodes
        self._clock = asyncio.get_running_loop().time
        self._histories: dict[str, _History] = {}
        self._asked_in = -1  # the government whose leader was last asked to hand over
        self._asked_at = 0.0

    def report(self) -> Iterator[SlowCitizen]:
        """Yield the citizens that are slow or whose disks are hung."""
        for member, history in self._known():
            if member.disk_hangs:
                yield SlowCitizen(member.id, member.node, "its disk is not responding")
            elif delay := history.delay:
                yield SlowCitizen(member.id, member.node, str(delay), delay.cause is Cause.NETWORK)

    def should_coordinator_leave(self) -> bool:
        """Return whether this process should leave a node that it shares with a slow citizen.

        CPU starvation on the node slows the coordinator too.
        """
        government = self._router.government
        for member, history in self._known():
            delay = history.delay
            if delay is None or government is None or member.node != self._nodes.here:
                continue
            has_lasted = self._clock() - history.slow_since >= LEAVE_AFTER_S
            if member.id not in government.majority and (
                has_lasted or delay.cause is Cause.PROCESSOR
            ):
                return True
        return False

    async def run(self) -> None:
        """Run forever."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            government = self._router.government
            if government is None:
                continue
            try:
                self._judge(government)
                if self._nodes.confirmed:  # otherwise there may be another coordinator
                    await self._act(government)
            except Exception:
                log.exception("island %s: comparing its citizens failed", self._router.island)

    def _known(self) -> Iterator[tuple[Member, _History]]:
        for id, history in self._histories.items():
            member = self._router.members.get(id)
            if member is not None and not member.dead:
                yield member, history

    # -- verdicts -----------------------------------------------------------------------------

    def _judge(self, government: Government) -> None:
        now = self._clock()
        self._histories = {
            id: self._histories.get(id) or _History() for id in government.acclimated
        }
        measured = {each.id: self._note(each, each.pace) for each, _ in self._known() if each.pace}
        for member, history in self._known():
            if member.pace is not None:
                self._compare(government, member.id, member.pace, measured[member.id])
                member.pace = None
            for cause, judged_at in history.judged_at.items():
                if now - judged_at > FORGET_AFTER_S:
                    history.verdicts.pop(cause, None)
            member.is_slow = history.delay is not None
            member.may_be_slow = any(verdict.score for verdict in history.verdicts.values())
            history.slow_since = min(history.slow_since, now) if member.is_slow else inf
            if member.is_slow or member.disk_hangs:
                self._nodes.note_slow(member.node)

    def _note(self, member: Member, pace: Pace) -> list[Cause]:
        """Record the measurements in `pace` and return the causes that were measured."""
        now = self._clock()
        history = self._histories[member.id]
        history.log_weight = pace.log_weight
        history.has_state = pace.has_state
        is_free = pace.locked < _MOSTLY_LOCKED and pace.starved < _OFTEN_STARVED
        round_trip_s = member.fastest_s if is_free and member.fastest_s < inf else None
        values = {
            Cause.PROCESSOR: pace.starved,
            Cause.SYNC: pace.sync_s,
            Cause.READ: pace.read_s,
            Cause.NETWORK: 0.0 if member.node == self._nodes.here else round_trip_s,
        }
        member.fastest_s = inf
        new = {cause: _Measurement(each, now) for cause, each in values.items() if each is not None}
        history.measurements |= new
        return list(new)

    def _compare(self, government: Government, id: str, pace: Pace, causes: list[Cause]) -> None:
        history = self._histories[id]
        for cause in causes:
            if delay := compare(government, id, cause, self._recent(cause)):
                verdict = history.verdicts.get(cause, Verdict())
                history.verdicts[cause] = verdict.after(delay, pace.computing)
                history.judged_at[cause] = self._clock()

    def _recent(self, cause: Cause) -> dict[str, float]:
        since = self._clock() - COMPARABLE_S
        latest = {id: each.measurements.get(cause) for id, each in self._histories.items()}
        return {id: each.value for id, each in latest.items() if each and each.at >= since}

    # -- remedies -----------------------------------------------------------------------------

    async def _act(self, government: Government) -> None:
        router = self._router
        slow = [member.id for member, _ in self._known() if member.is_slow]
        ready = [member.id for member, each in self._known() if member.able and each.has_state]
        leader = router.leader
        successor = choose_successor(government, slow, ready)
        if leader is not None and leader.able and successor is not None:
            await self._hand_over(government, leader, successor, slow)
            return
        self._asked_in = -1
        log_weight = self._histories.get(government.leader, _History()).log_weight
        if log_weight >= absence_bytes(router.settings.limits):
            for id in dispensable(government, slow, ready):
                if self._histories[id].log_weight < log_weight / 2:  # else another citizen lags
                    router.failure_handler.bypass(router.members[id], BYPASS_S)

    async def _hand_over(
        self, government: Government, leader: Member, successor: str, slow: list[str]
    ) -> None:
        router = self._router
        seated = [id for id in government.majority if id in slow]
        why = f"because {seated[0]} is slow"
        if self._asked_in != government.number:
            self._asked_in = government.number
            self._asked_at = self._clock()
        if self._clock() - self._asked_at >= HANDOVER_LIMIT_S:
            self._asked_in = -1
            router.narrator.handover = government.majority[1], why
            for id in seated:
                router.failure_handler.bypass(router.members[id], BYPASS_S)
        elif leader.introduction is not None:
            router.narrator.handover = successor, why
            await router.hand_over(leader, successor)
