"""Keeps the leader on the coordinator's node. Then a write takes two round trips between nodes:
from a client to that node, and from there to the other voters. Otherwise it takes four, because
the coordinator relays all messages of the leader.

The leader follows the coordinator, not the other way round: another leader takes over within
milliseconds, while another coordinator would have to be started.
"""

from __future__ import annotations

import asyncio

from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.placement import Pace
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router

CALM_S = 1.0
"""For how long nothing may have changed before the leader hands over."""

HANDOVER_BURST = 4
INTERVAL_S = 60.0
"""After `HANDOVER_BURST` handovers there is at most one in each interval, in case elections undo
them."""


async def keep_near(router: Router, population: Membership) -> None:
    """Run for ever: have the leader hand over to a citizen on this node, if nothing is wrong."""
    pace = Pace(INTERVAL_S, asyncio.get_running_loop().time)
    pace.refill(HANDOVER_BURST)
    before: tuple[Member | None, int] = None, 0
    while True:
        await asyncio.sleep(CALM_S)
        leader, successor = router.leader, find_successor(router, population)
        now = successor, router.known
        if leader is not None and successor is not None and now == before and pace.take(1):
            await router.citizens.attempt(leader, leader.citizen.hand_over.remote(successor.id))
            router.schedule(leader, 0.0)
        before = now


def find_successor(router: Router, population: Membership) -> Member | None:
    """The citizen that should lead instead of the present leader. None if that is on this node, or
    no other citizen is, or anything is wrong."""
    government, leader, here = router.government, router.leader, population.sites.here
    if government is None or leader is None or leader.node == here or not population.shaped:
        return None
    known = leader.introduction
    if known is None or not known.hands_over or not population.sites.confirmed:
        return None
    members = [router.members[id] for id in (*government.parliament, *government.constituents)]
    if not all(member.able for member in members):
        return None
    return next((member for member in members if member.node == here), None)
