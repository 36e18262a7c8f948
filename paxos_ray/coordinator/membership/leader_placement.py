"""Keeps the leader on the coordinator's node. Then a write takes two round trips between nodes:
from a client to that node, and from there to the other voters. Otherwise it takes four, because
the coordinator relays all messages of the leader.

The leader follows the coordinator, not the other way round: another leader takes over within
milliseconds, while another coordinator would have to be started.
"""

from __future__ import annotations

import asyncio

from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.rate_limit import RateLimit
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router

STABLE_FOR_S = 1.0
"""For how long nothing may have changed before the leader hands over."""

HANDOVER_BURST = 4
HANDOVER_INTERVAL_S = 60.0
"""After `HANDOVER_BURST` handovers there is at most one in each interval, in case elections undo
them."""


async def keep_leader_near(router: Router, membership: Membership) -> None:
    """Run for ever: have the leader hand over to a citizen on this node, if nothing is wrong."""
    rate_limit = RateLimit(HANDOVER_INTERVAL_S, asyncio.get_running_loop().time)
    rate_limit.refill(HANDOVER_BURST)
    before: tuple[Member | None, int] = None, 0
    allowed_in = -1  # a government in which a handover is allowed: its leader may ignore some hints
    while True:
        await asyncio.sleep(STABLE_FOR_S)
        leader, successor = router.leader, find_successor(router, membership)
        present = successor, router.known
        is_stable = present == before
        before = present
        if leader is None or successor is None or not is_stable:
            continue
        if allowed_in == router.known or rate_limit.take(1):
            allowed_in = router.known
            router.narrator.handover = successor.id, "to be on the coordinator's node"
            await router.citizens.attempt(leader, leader.citizen.hand_over.remote(successor.id))
            router.schedule(leader, 0.0)


def find_successor(router: Router, membership: Membership) -> Member | None:
    """The citizen that should lead instead of the present leader. None if that is on this node, or
    no other citizen is, or anything is wrong."""
    government, leader, here = router.government, router.leader, membership.nodes.here
    if government is None or leader is None or leader.node == here or not membership.shaped:
        return None
    if leader.introduction is None or not membership.nodes.confirmed:
        return None
    members = [router.members[id] for id in (*government.parliament, *government.constituents)]
    if not all(member.able for member in members) or here in membership.nodes.slow():
        return None
    return next((each for each in members if each.node == here and not each.may_be_slow), None)
