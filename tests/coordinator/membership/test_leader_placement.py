"""The leader is moved to the coordinator's node, in one process and with simulated time."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.coordinator.membership import relay_placement
from paxos_ray.coordinator.membership.relay_placement import (
    HANDOVER_BURST,
    STABLE_FOR_S,
    find_successor,
    keep_leader_near,
)
from paxos_ray.coordinator.relaying.router import RETRY_DELAY_S
from paxos_ray.core.legislator import Legislator
from paxos_ray.wire.messages import EMIGRATE
from tests.support.fake_cluster import CALL_S, FakeCluster, longest_write, simulated_loop, write

HERE = "here"
USUAL_S = 6 * CALL_S
"""A write takes three calls one after the other: to the leader, a follower, and the leader."""


async def island(cluster: FakeCluster, near: str) -> tuple[Any, Any]:
    """Found an island whose citizen `near` is on the relay's node. Returns its router and its
    membership, which has the size that it should have."""
    await cluster.open()
    router = await cluster.enter()
    for member in router.members.values():
        member.introduction = await member.citizen.introduce.remote()
        member.node = HERE if member.id == near else "elsewhere"
    nodes = SimpleNamespace(here=HERE, confirmed=True, slow=list)
    return router, SimpleNamespace(shaped=True, nodes=nodes)


@pytest.mark.slow
@pytest.mark.parametrize("near", ["b", "c"])
def test_a_citizen_on_the_coordinators_node_leads_soon_and_writes_hardly_wait(
    near: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether it was in the majority or the minority."""

    async def play() -> None:
        cluster = FakeCluster()
        router, membership = await island(cluster, near)
        assert router.government.leader == "a"
        assert await write(router) == pytest.approx(USUAL_S)
        task = asyncio.ensure_future(keep_leader_near(router, membership))
        longest_s = await longest_write(router, 4 * STABLE_FOR_S)
        assert router.government.leader == near
        assert longest_s < 3 * USUAL_S, "the change, the news of it, and the write itself"
        assert longest_s < RETRY_DELAY_S + USUAL_S, "the new leader refused no call"
        number = router.known
        await longest_write(router, 4 * STABLE_FOR_S)
        assert router.known == number, "and it stays so"
        task.cancel()
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())


def test_the_leadership_does_not_go_back_and_forth_forever(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Here something else always takes the leadership back."""

    async def play() -> None:
        cluster = FakeCluster()
        router, membership = await island(cluster, "b")
        task = asyncio.ensure_future(keep_leader_near(router, membership))
        handed = 0
        while asyncio.get_running_loop().time() < 0.9 * relay_placement.HANDOVER_INTERVAL_S:
            await asyncio.sleep(STABLE_FOR_S)
            handed += router.leader.id == "b"
            while router.leader.id == "b":  # it does not know yet whether the others are well
                await router.leader.citizen.hand_over.remote("a")
                router.schedule(router.leader, 0.0)
                await asyncio.sleep(STABLE_FOR_S / 10)
        assert handed == HANDOVER_BURST
        task.cancel()
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())


def test_the_leader_stays_where_it_is_while_anything_is_wrong(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def play() -> None:
        cluster = FakeCluster()
        router, membership = await island(cluster, "b")
        a, b, c = (router.members[id] for id in "abc")
        assert find_successor(router, membership) is b

        def refuses(owner: Any, name: str, value: Any) -> None:
            before = getattr(owner, name)
            setattr(owner, name, value)
            assert find_successor(router, membership) is None, name
            setattr(owner, name, before)

        refuses(membership, "shaped", False)  # a citizen joins, leaves, or is missing
        refuses(membership.nodes, "confirmed", False)  # there may be another coordinator
        refuses(c, "hung_at", 1.0)  # a citizen is suspected
        refuses(membership.nodes, "slow", lambda: [HERE])
        refuses(b, "may_be_slow", True)
        refuses(c, "dead", True)
        refuses(a, "introduction", None)
        refuses(a, "node", HERE)  # it is near already
        refuses(b, "node", "elsewhere")  # nobody else is
        assert find_successor(router, membership) is b
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())


@pytest.mark.parametrize("leaving", ["b", "c"])
def test_a_removal_that_a_former_coordinator_asked_for_does_not_keep_the_leader_away(
    leaving: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No citizen can take the seat, and the current coordinator has no reason to launch one."""

    async def play() -> None:
        cluster = FakeCluster()
        router, membership = await island(cluster, "b")
        removal = asyncio.ensure_future(router.ask(EMIGRATE, leaving))
        await asyncio.sleep(STABLE_FOR_S)
        assert not removal.done()
        task = asyncio.ensure_future(keep_leader_near(router, membership))
        await longest_write(router, 4 * STABLE_FOR_S)
        assert "b" in [leader for _, leader in router.leader_history]
        task.cancel()
        removal.cancel()
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())


def test_hints_without_effect_do_not_use_up_the_handovers(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader ignores hints for some seconds after a citizen failed to respond to it."""

    async def play() -> None:
        cluster = FakeCluster()
        router, membership = await island(cluster, "b")
        with monkeypatch.context() as patch:
            patch.setattr(Legislator, "hand_over", lambda self, now, id: None)
            task = asyncio.ensure_future(keep_leader_near(router, membership))
            await asyncio.sleep(2 * HANDOVER_BURST * STABLE_FOR_S)
        assert router.government.leader == "a"
        await asyncio.sleep(2 * STABLE_FOR_S)
        assert router.government.leader == "b"
        task.cancel()
        cluster.close()

    with simulated_loop(monkeypatch) as loop:
        loop.run_until_complete(play())
