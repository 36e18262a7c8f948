"""While a majority of the voters can reach each other, the island serves and repairs itself.

The real relays, citizens and clients run in virtual time (`tests/virtual`), with a writer on every
machine. Each fault is followed by its repair. Machines are named after their roles.
"""

import asyncio
from itertools import combinations, permutations

import pytest

from tests.virtual.cluster import HEAD
from tests.virtual.faults import (
    MAX_DETOUR_S,
    STEADY_S,
    assert_is_complete,
    keeps_serving,
    machines_by_role,
    repair,
)
from tests.virtual.hosts import HostCaller
from tests.virtual.island import play

pytestmark = pytest.mark.slow

VOTERS = {
    3: ("coordinator", "deputy", "voter1"),
    5: ("coordinator", "deputy", "second", "voter1", "voter2"),
}
RELAYS = "coordinator", "deputy", "second"
OTHERS = "spare1", "head"

PER_LOSS = 8
"""The most governments that a lost voter takes: an election, its departure and its replacement."""

PER_LINK = 4
"""The most elections that a broken link causes."""

LATE_DEPARTURE = 2
"""The leader may hear from a replaced voter through a deputy, and demote and remove it late."""

LATE_REPLACEMENT = 3
"""After that departure, the other end's replacement joins, copies the state and becomes a voter."""


def cases(citizens, choices):
    return [pytest.param(citizens, each, id=f"{citizens}-{'-'.join(each)}") for each in choices]


def lost_sets(citizens):
    roles = *VOTERS[citizens], *OTHERS
    subsets = (each for size in range(1, len(roles)) for each in combinations(roles, size))
    return cases(citizens, (s for s in subsets if 2 * len({*s} - {*OTHERS}) < citizens))


def sequences(citizens):
    """The second loss is a seat rather than a role, so it can be the first one's replacement."""
    seats = [f"seat{number}" for number in range(citizens)]
    return cases(citizens, ((first, second) for first in VOTERS[citizens] for second in seats))


def links(citizens, roles=None):
    roles = roles or (*VOTERS[citizens], *OTHERS)
    one_way = ((sender, "to", receiver) for sender, receiver in permutations(roles, 2))
    both_ways = ((one, "and", other) for one, other in combinations(roles, 2))
    return cases(citizens, (*one_way, *both_ways))


def break_link(island, link):
    sender, direction, receiver = link
    machines = machines_by_role(island)
    ends = machines[sender], machines[receiver]
    island.network.blocked |= {ends, ends[::-1]} if direction == "and" else {ends}


@pytest.mark.parametrize(("citizens", "roles"), lost_sets(3) + lost_sets(5))
def test_lost_nodes(citizens, roles):
    voters = len({*roles} - {*OTHERS})

    async def scenario(island):
        machines = machines_by_role(island)
        lost = [machines[role] for role in roles]
        for machine in lost:
            island.network.cut(machine)
        await keeps_serving(island, PER_LOSS * voters, lost)
        # Without the head, nothing can start. Three voters wait rather than share a node.
        if "head" not in roles and (citizens == 5 or "spare1" not in roles):
            if not (voters == 2 and "spare1" in roles):
                assert_is_complete(island, citizens, lost)
        await repair(island, citizens, 2 * PER_LOSS * voters, lost)

    play(scenario, citizens, citizens + 1)


@pytest.mark.parametrize(("citizens", "roles"), sequences(3) + sequences(5))
def test_two_losses_in_sequence(citizens, roles):
    first, second = roles

    async def scenario(island):
        lost = [machines_by_role(island)[first]]
        island.network.cut(lost[0])
        await keeps_serving(island, PER_LOSS, lost)
        assert_is_complete(island, citizens, lost)
        lost.append(island.voter_machines()[int(second.removeprefix("seat"))])
        island.network.cut(lost[1])
        await keeps_serving(island, PER_LOSS, lost)
        assert_is_complete(island, citizens, lost)
        await repair(island, citizens, 3 * PER_LOSS, lost)

    play(scenario, citizens, citizens + 2)


@pytest.mark.parametrize(("citizens", "link"), links(3) + links(5))
def test_a_broken_link(citizens, link):
    sender, _, receiver = link

    async def scenario(island):
        break_link(island, link)
        # The coordinator replaces a voter that it cannot reach, because there is a spare node.
        await keeps_serving(island, PER_LINK + PER_LOSS, seconds=30.0)
        # Between relays, each end's voter is lost to the other relay until TCP resends.
        ends_lost = 2 if {sender, receiver} <= {*RELAYS} else 1
        late = LATE_DEPARTURE + (ends_lost - 1) * LATE_REPLACEMENT
        await keeps_serving(island, late, seconds=STEADY_S)
        await repair(island, citizens, ends_lost * PER_LOSS)

    play(scenario, citizens, citizens + 1)


@pytest.mark.parametrize(("seed", "delay_s"), [(1, 1.5), (2, 0.3), (2, 0.9)])
@pytest.mark.parametrize(("citizens", "link"), links(3, RELAYS[:2]))
def test_the_relays_link_breaks_at_other_moments(citizens, link, seed, delay_s):
    """Both relays give turns to the third voter, whose election needs one of them to finish it."""

    async def scenario(island):
        await asyncio.sleep(delay_s)
        break_link(island, link)
        await keeps_serving(island, PER_LINK + PER_LOSS, seconds=STEADY_S)

    play(scenario, citizens, citizens + 1, seed)


@pytest.mark.parametrize(("citizens", "link"), links(3) + links(5, RELAYS))
def test_a_host_behind_a_broken_link(citizens, link):
    """Each end calls a host on the other end, unless that is the head."""
    sender, _, receiver = link

    async def scenario(island):
        machines = machines_by_role(island)
        ends = machines[sender], machines[receiver]
        callers = [HostCaller(island, *way) for way in (ends, ends[::-1]) if way[1] != HEAD]
        for caller in callers:
            await caller.is_running.wait()
        break_link(island, link)
        await asyncio.sleep(3 * MAX_DETOUR_S)
        island.network.blocked.clear()
        await asyncio.sleep(MAX_DETOUR_S)
        assert max(caller.longest_wait_s() for caller in callers) <= MAX_DETOUR_S

    play(scenario, citizens, citizens + 1)
