"""When a relay leaves the leader's pulses to another one, which reaches the whole majority."""

import asyncio
from types import SimpleNamespace

import pytest

from paxos_ray.coordinator.relaying.broken_links import TAKEOVER_PINGS, BrokenLinks
from paxos_ray.coordinator.relaying.members import Member
from tests.coordinator.fake_citizens import Silent
from tests.support.fake_cluster import SimulatedLoop

PING_S = 1.0


@pytest.fixture
def silent():
    return Member("b", Silent(), hung_at=0.0)


@pytest.fixture
def links(silent):
    """A relay that has seen a new majority with a member that it cannot reach."""
    government = SimpleNamespace(majority=("a", "b"))
    members = {"a": Member("a", Silent()), "b": silent}
    links = BrokenLinks(members, lambda: government, PING_S, lambda _: None)
    links.on_government(government)
    return links


def defers_after_each(links, stalls):
    """Give the leader a turn at each ping, and return whether the relay defers after each."""

    async def play():
        defers = []
        for is_stalled in stalls:
            links.on_leader_turn("a", is_stalled)
            defers.append(links.defers_to_other_relay())
            await asyncio.sleep(PING_S)
        return defers

    return asyncio.run(play(), loop_factory=SimulatedLoop)


def test_a_relay_takes_over_once_the_other_stops(links):
    stalls = [True] * (TAKEOVER_PINGS + 2)
    assert defers_after_each(links, stalls) == [True] * TAKEOVER_PINGS + [False, False]


def test_a_relay_defers_while_the_other_takes_pulses_in_time(links):
    stalls = ([True] * TAKEOVER_PINGS + [False]) * 3
    assert all(defers_after_each(links, stalls))


def test_a_relay_takes_over_once_it_reaches_the_member(links, silent):
    assert links.defers_to_other_relay()
    silent.hung_at = None
    assert not links.defers_to_other_relay()
