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
from paxos_ray.coordinator.relaying.router import Engine

CALM_S = 1.0
"""For how long nothing may have changed before the leader hands over."""

AT_ONCE = 4
INTERVAL_S = 60.0
"""After `AT_ONCE` handovers there is at most one in each interval, in case elections undo them."""


async def keep_near(engine: Engine, population: Membership) -> None:
    """Run for ever: have the leader hand over to a citizen on this node, if nothing is wrong."""
    pace = Pace(INTERVAL_S, asyncio.get_running_loop().time)
    pace.refill(AT_ONCE)
    before: tuple[Member | None, int] = None, 0
    while True:
        await asyncio.sleep(CALM_S)
        leader, successor = engine.leader, find_successor(engine, population)
        now = successor, engine.known
        if leader is not None and successor is not None and now == before and pace.take(1):
            await engine.citizens.attempt(leader, leader.citizen.hand_over.remote(successor.id))
            engine.schedule(leader, 0.0)
        before = now


def find_successor(engine: Engine, population: Membership) -> Member | None:
    """The citizen that should lead instead of the present leader. None if that is on this node, or
    no other citizen is, or anything is wrong."""
    government, leader, here = engine.government, engine.leader, population.sites.here
    if government is None or leader is None or leader.node == here or not population.shaped:
        return None
    known = leader.introduction
    if known is None or not known.hands_over or not population.sites.confirmed:
        return None
    members = [engine.members[id] for id in (*government.parliament, *government.constituents)]
    if not all(member.able for member in members):
        return None
    return next((member for member in members if member.node == here), None)
