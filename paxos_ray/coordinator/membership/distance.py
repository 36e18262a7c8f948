"""Detects a coordinator that is far from the voters, although they are close to each other.

Every write passes through the coordinator. From there, its own slow link looks the same as a
network that is slow everywhere, so the deputy provides a second measurement from another node.

Both time TCP handshakes, which the remote kernel completes however busy its processes are. The
coordinator uses a lower bound and the deputy an upper bound, so a lack of CPU on either side can
hide the problem, but cannot raise a false alarm.
"""

import asyncio
from collections.abc import Callable, Collection
from math import inf
from typing import NamedTuple

from ray.exceptions import RayError

from paxos_ray.coordinator.membership.slow_citizens import Cause, Delay, Verdict
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import measure_port
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.events import duration
from paxos_ray.wire.requests import MeasureRoundTrips

CHECK_INTERVAL_S = 5.0
DEPUTY_TIMEOUT_S = 5.0

_NO_DELAY = Delay(Cause.NETWORK, 0.0, 0.0)


class PlacedDeputy(NamedTuple):
    """A deputy and its node ID."""

    peer: Peer
    node: str


class CoordinatorDistance:
    """Runs in the coordinator and compares its latency with the current deputy's."""

    def __init__(self, router: Router, deputy: Callable[[], PlacedDeputy | None]) -> None:
        self._router = router
        self._deputy = deputy
        self._verdict = Verdict()

    def report(self) -> str:
        """Describe the measurements if the coordinator is distant, or else return ""."""
        delay = self._verdict.delay
        if delay is None:
            return ""
        return (
            f"a round trip to a majority of the voters takes {duration(delay.own)}, compared with "
            f"{duration(delay.usual)} from the deputy's node"
        )

    async def run(self) -> None:
        """Run forever."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        """Take one measurement. It takes several to raise or clear the alarm."""
        self._verdict = self._verdict.after(await self._measure(), computing=0.0)

    async def _measure(self) -> Delay:
        government = self._router.government
        deputy = self._deputy()
        if government is None or deputy is None:
            return _NO_DELAY
        voters = [
            member for id, member in self._router.members.items() if id in government.parliament
        ]
        own = await asyncio.gather(*map(_lower_bound_s, voters))
        delay = Delay(Cause.NETWORK, _majority_s(own, government.quorum), 0.0)
        if not delay.is_bad(computing=0.0):
            return _NO_DELAY
        try:
            async with asyncio.timeout(DEPUTY_TIMEOUT_S):
                by_id = await deputy.peer.request(MeasureRoundTrips())
        except RayError, NotAdmitted, TimeoutError:
            return _NO_DELAY
        usual = [by_id.get(voter.id, inf) for voter in voters]
        # A majority on the deputy's own node says nothing about the network.
        remote = [by_id.get(voter.id, inf) for voter in voters if voter.node != deputy.node]
        usual_s = max(_majority_s(usual, government.quorum), min(remote, default=inf))
        return delay._replace(usual=usual_s)


async def _lower_bound_s(voter: Member) -> float:
    address = None if voter.introduction is None else voter.introduction.ray_address
    port = None if address is None else await measure_port(address)
    return 0.0 if port is None else port.round_trip_s


def _majority_s(round_trips_s: Collection[float], quorum: int) -> float:
    """Return the time it takes to reach the `quorum` closest voters."""
    return max(sorted(round_trips_s)[:quorum], default=0.0)
