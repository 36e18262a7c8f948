"""Implements `Autoscale`: measures read throughput and sets the island's target size."""

import asyncio
import math
from collections import deque
from collections.abc import Mapping

from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.system.logs import log
from paxos_ray.wire.requests import CountReads
from paxos_ray.wire.settings import Autoscale

POLL_INTERVAL_S = 2.0
"""How often reads are counted, in seconds. A short window is sampled four times instead."""

SLACK = 0.7
"""The maximum fraction of `reads_per_citizen` that each citizen serves after shrinking.

The headroom keeps the island from immediately growing again.
"""

MAX_GROWTH = 2
"""The maximum factor by which an island grows in one step."""


class Autoscaler:
    """Scales one island.

    The rules are part of the target size, which the citizens store. The measured rate is lost when
    the coordinator restarts.
    """

    def __init__(self, router: Router, membership: Membership) -> None:
        self.reads_per_s: float | None = None  # None if autoscaling is off
        self._router = router
        self._membership = membership
        self._decisions: ScalingRules | None = None
        self._meter = RateMeter()

    async def run(self) -> None:
        """Run forever, measuring and scaling whenever autoscaling rules are set."""
        router, seen = self._router, -1
        while True:
            rules = self._membership.target.autoscale
            if rules is None:
                self._decisions = self.reads_per_s = None
                seen = await router.changed.wait(seen, POLL_INTERVAL_S)
                continue
            try:
                await self._scale(rules)
            except Exception:
                log.exception("island %s: scaling failed", router.island)
            await asyncio.sleep(min(POLL_INTERVAL_S, rules.window_s / 4))

    async def _scale(self, rules: Autoscale) -> None:
        membership, now = self._membership, asyncio.get_running_loop().time()
        if self._decisions is None or self._decisions.autoscale != rules:
            self._decisions, self._meter = ScalingRules(rules, now), RateMeter()
        members = [m for m in self._router.members.values() if m.able and m.listed]
        citizen_calls = self._router.citizens
        calls = [citizen_calls.attempt(m, m.citizen.request(CountReads())) for m in members]
        counts = await asyncio.gather(*calls)
        answered = {m.id: n for m, n in zip(members, counts, strict=True) if n is not None}
        now = asyncio.get_running_loop().time()
        self.reads_per_s = rate = self._meter.take(now, answered, rules.window_s)
        target, government = membership.target, self._router.government
        if target.autoscale != rules or government is None or not membership.shaped:
            self._decisions.unsettled(now)
            return
        citizens = self._decisions.decide(now, rate, target.citizens, len(government.parliament))
        if citizens is not None:
            await membership.want(
                target.next(citizens, rules), f"to serve {rate:,.0f} reads per second"
            )


class RateMeter:
    """Computes the read rate from the counts that the citizens report."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()  # (time, reads since the first sample)
        self._last: dict[str, int] = {}
        self._total = 0

    def take(self, now_s: float, answered: Mapping[str, int], window_s: float) -> float:
        """Return the total reads per second over the last `window_s` seconds.

        `answered` is the number of reads that each citizen has served since it started. For a newly
        seen citizen, only future reads count.
        """
        for id, count in answered.items():
            self._total += max(0, count - self._last.get(id, count))
        self._last = dict(answered)
        samples = self._samples
        samples.append((now_s, self._total))
        while len(samples) > 2 and samples[1][0] <= now_s - window_s:
            samples.popleft()
        (then_s, before), (last_s, total) = samples[0], samples[-1]
        return (total - before) / (last_s - then_s) if last_s > then_s else 0.0


class ScalingRules:
    """Decides how many citizens an island should have.

    Expects to be polled at regular intervals, starting at `now_s`.
    """

    def __init__(self, autoscale: Autoscale, now_s: float) -> None:
        self.autoscale = autoscale
        self._settled_s = now_s  # when the island reached its current size
        # (citizens needed, time) pairs from the last `calm_s` seconds, highest need first.
        self._needs: deque[tuple[int, float]] = deque()

    def unsettled(self, now_s: float) -> None:
        """Note that the island is being resized, and discard earlier measurements."""
        self._settled_s = now_s
        self._needs.clear()

    def decide(self, now_s: float, rate: float, citizens: int, parliament: int) -> int | None:
        """Return the number of citizens that the island should have, or None for no change.

        `rate` is in reads per second, `citizens` is the current number of citizens, and
        `parliament` is the number of voters.
        """
        rules = self.autoscale
        lowest = max(rules.minimum, parliament)
        needed = math.ceil(rate / (SLACK * rules.reads_per_citizen))
        while self._needs and self._needs[-1][0] <= needed:
            self._needs.pop()
        self._needs.append((needed, now_s))
        while self._needs[0][1] < now_s - rules.calm_s:
            self._needs.popleft()
        quiet_s = now_s - self._settled_s
        wanted = citizens
        if rate > rules.reads_per_citizen * citizens:
            if quiet_s >= rules.window_s:
                full = math.ceil(rate / rules.reads_per_citizen)
                wanted = max(citizens, min(full, MAX_GROWTH * citizens, rules.maximum))
        elif quiet_s >= rules.calm_s:
            wanted = min(citizens, max(self._needs[0][0], lowest))
        if wanted == citizens:
            return None
        self.unsettled(now_s)
        return wanted
