"""Keeps the leader on the coordinator's node.

A write then takes two network round trips: from the client to that node, and from there to the
other voters. Otherwise it takes four, because the coordinator relays all of the leader's messages.

The leader follows the coordinator rather than the reverse, because a new leader takes over in
milliseconds, whereas a new coordinator would have to be started.
"""

import asyncio

from paxos_ray.coordinator.membership.launches import RateLimit
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router

STABLE_FOR_S = 1.0
"""How long the island must be unchanged before the leader hands over."""

HANDOVER_BURST = 4
HANDOVER_INTERVAL_S = 60.0
"""After `HANDOVER_BURST` handovers, allow one per interval, in case elections undo them."""


async def keep_leader_near(router: Router, membership: Membership) -> None:
    """Run forever, moving leadership to a citizen on this node whenever all is well."""
    rate_limit = RateLimit(HANDOVER_INTERVAL_S, asyncio.get_running_loop().time)
    rate_limit.refill(HANDOVER_BURST)
    before: tuple[Member | None, int] = None, 0
    allowed_in = -1  # the government granted a handover; its leader may ignore some hints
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
    """Return the citizen that should take over as leader.

    Returns None if the leader is already on this node, no other citizen is on it, or anything is
    wrong.
    """
    government, leader, here = router.government, router.leader, membership.nodes.here
    if government is None or leader is None or leader.node == here or not membership.shaped:
        return None
    if leader.introduction is None or not membership.nodes.confirmed:
        return None
    if router.links.separates_relays:  # the deputy would depose a leader on this node
        return None
    members = [router.members[id] for id in (*government.parliament, *government.constituents)]
    if not all(member.able for member in members) or here in membership.nodes.slow():
        return None
    fit = (each for each in members if not (each.may_be_slow or each.disk_full))
    return next((each for each in fit if each.node == here), None)
