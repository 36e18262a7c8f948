"""Slow citizens and hanging disks, with real citizens in simulated time. Tests set their paces."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from paxos_ray import Limits
from paxos_ray.coordinator.membership import nodes as nodes_module
from paxos_ray.coordinator.membership import slow_citizens
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.relay_placement import keep_leader_near
from paxos_ray.coordinator.membership.slow_citizens import (
    FORGET_AFTER_S,
    LEAVE_AFTER_S,
    SlowCitizens,
)
from paxos_ray.core.legislator import Legislator
from paxos_ray.wire.messages import Pace
from tests.support.fake_cluster import CALL_S, FakeCluster, longest_write, simulated_loop, write

pytestmark = pytest.mark.slow

USUAL = Pace(0.001, 0.0001, 0.0, 0.1, 0.1, 0, True)


class Scene:
    """The citizens `a`, `b` and `c`, on nodes of these names. `a` leads, next to the
    coordinator."""

    def __init__(self, cluster, router):
        self.cluster = cluster
        self.router = router
        self.paces = {id: {} for id in cluster.actors}
        self.nodes = nodes_module.Nodes("island", Needs(), asyncio.get_running_loop().time)
        self.slow = SlowCitizens(router, self.nodes)

    async def measure(self):
        while True:
            await asyncio.sleep(1.0)
            for id, actor in self.cluster.actors.items():
                actor.citizen.pace.is_due = True
                actor.citizen.pace.take = lambda legislator, id=id: self._take(id, legislator)

    def _take(self, id, legislator):
        self.cluster.actors[id].citizen.pace.is_due = False
        pace = USUAL._replace(log_weight=legislator.log.weight, has_state=legislator.stateful)
        return pace._replace(**self.paces[id])

    def delay(self, id, way_s):
        self.router.members[id].handle._way_s = lambda: way_s

    async def hang(self, id, seconds):
        actor = self.cluster.actors[id]
        async with actor.lock:
            for _ in range(10 * seconds):
                await asyncio.sleep(0.1)
                actor.citizen.pace.disk.overdue_s += 0.1
            actor.citizen.pace.disk.overdue_s = 0.0

    @property
    def reported(self):
        return {each.id: each.why for each in self.slow.report()}


@asynccontextmanager
async def scene_of(more="", **settings):
    cluster = FakeCluster(**settings)
    await cluster.open()
    router = await cluster.enter()
    for id in more:
        await cluster.arrive(router, id)
    for member in router.members.values():
        member.introduction = await member.citizen.introduce.remote()
        member.node = member.id
    scene = Scene(cluster, router)
    membership = SimpleNamespace(shaped=True, nodes=scene.nodes)
    work = asyncio.gather(scene.measure(), scene.slow.run(), keep_leader_near(router, membership))
    await asyncio.sleep(2.0)
    yield scene
    assert not work.done()
    work.cancel()
    await asyncio.gather(work, return_exceptions=True)
    cluster.close()


@pytest.fixture
def play(monkeypatch):
    """Runs a function with a `Scene`."""
    context = SimpleNamespace(get_node_id=lambda: "a")
    monkeypatch.setattr(nodes_module, "ray", SimpleNamespace(get_runtime_context=lambda: context))
    monkeypatch.setattr(nodes_module.Nodes, "confirmed", True)

    async def run(script, settings):
        async with scene_of(**settings) as scene:
            await script(scene)

    with simulated_loop(monkeypatch) as loop:
        yield lambda script, **settings: loop.run_until_complete(run(script, settings))


@pytest.mark.parametrize("id", ["a", "b"])
@pytest.mark.parametrize(
    ("pace", "why"),
    [
        ({"sync_s": 0.04}, "an fsync takes 40 ms, compared with 1 ms on the other replicas"),
        ({"read_s": 0.04}, "a disk read takes 40 ms"),
        ({"starved": 0.8, "sync_s": 0.04}, "it waits for a CPU 80% of the time"),
    ],
)
def test_a_slow_citizen_leaves_the_majority_and_stays_out(play, id, pace, why):
    async def script(scene):
        number = scene.router.known
        scene.paces[id] = pace
        await asyncio.sleep(8.0)
        assert scene.router.government.minority == (id,)
        assert list(scene.reported) == [id]
        assert why in scene.reported[id]
        assert scene.slow.should_coordinator_leave() == (id == "a" and "starved" in pace)
        await asyncio.sleep(LEAVE_AFTER_S)
        assert scene.router.government.minority == (id,)
        assert scene.router.known - number == 2
        assert scene.slow.should_coordinator_leave() == (id == "a")

    play(script)


def test_a_distant_follower_leaves_the_majority_unless_the_delay_has_another_cause(play):
    async def script(scene):
        scene.delay("b", 0.015)
        scene.paces["b"] = {"locked": 0.9}
        await asyncio.sleep(10.0)
        assert not scene.reported
        scene.paces["b"] = {"starved": 0.3}
        await asyncio.sleep(10.0)
        assert not scene.reported
        scene.paces["b"] = {}
        scene.router.members["b"].node = scene.nodes.here
        await asyncio.sleep(10.0)
        assert not scene.reported
        scene.router.members["b"].node = "b"
        await asyncio.sleep(10.0)
        assert scene.router.government.majority == ("a", "c")
        assert [each.is_distant for each in scene.slow.report()] == [True]

    play(script)


@pytest.mark.parametrize(
    ("ids", "pace", "seconds"),
    [
        ("abc", {"sync_s": 0.04}, 20),
        ("ab", {"starved": 0.8}, 20),
        ("a", {"sync_s": 0.04, "starved": 0.5, "computing": 0.6}, 20),
        ("a", {"sync_s": 0.008}, 20),
        ("a", {"sync_s": 1.0}, 2),
    ],
    ids=["all", "a majority", "its own work", "harmless", "a moment"],
)
def test_nothing_moves_without_a_gain(play, ids, pace, seconds):
    async def script(scene):
        number = scene.router.known
        scene.paces.update(dict.fromkeys(ids, pace))
        await asyncio.sleep(seconds)
        assert not scene.reported
        scene.paces.update({id: {} for id in ids})
        await asyncio.sleep(5.0)
        assert scene.router.known == number

    play(script)


def test_the_leader_returns_later_after_each_relapse(play):
    async def script(scene):
        for away_s in (60, 120):
            scene.paces["a"] = {"sync_s": 0.04}
            await asyncio.sleep(10.0)
            scene.paces["a"] = {}
            await asyncio.sleep(away_s)
            assert not scene.reported
            assert scene.router.government.minority == ("a",)
            await asyncio.sleep(15.0)
            assert scene.router.government.leader == "a"

    play(script)


def test_a_verdict_outlasts_a_pause_of_the_writes_but_not_forever(play):
    async def script(scene):
        scene.paces["c"] = {"sync_s": 0.04}
        await asyncio.sleep(6.0)
        scene.paces["c"] = {"sync_s": None}
        await asyncio.sleep(FORGET_AFTER_S - 5)
        assert scene.reported
        await asyncio.sleep(10.0)
        assert not scene.reported

    play(script)


@pytest.mark.parametrize("id", ["a", "b"])
def test_there_is_an_election_if_the_leader_does_not_hand_over(play, monkeypatch, id):
    async def script(scene):
        monkeypatch.setattr(Legislator, "hand_over", lambda self, now, id: None)
        scene.paces[id] = {"sync_s": 0.04}
        assert await longest_write(scene.router, 9.0) < 1.0
        assert scene.router.government.minority == (id,)

    play(script)


def test_a_slow_citizen_in_the_minority_does_not_fill_the_log(play, monkeypatch):
    async def script(scene):
        scene.paces["c"] = {"sync_s": 0.1}
        scene.delay("c", 0.05)
        await asyncio.sleep(6.0)
        assert await longest_write(scene.router, 12.0) < 0.05
        scene.paces["c"] = {}
        scene.delay("c", CALL_S)
        await asyncio.sleep(20.0)
        states = [actor.citizen.state for actor in scene.cluster.actors.values()]
        assert len({state.applied_log.replica.applied for state in states}) == 1

    monkeypatch.setattr("paxos_ray.citizen.state._CATCH_UP_BYTES", 1)
    play(script, limits=Limits(log_bytes=150_000))


@pytest.mark.parametrize("id", ["a", "b", "c"])
def test_writes_continue_without_a_citizen_whose_disk_hangs(play, id):
    async def script(scene):
        hanging = asyncio.ensure_future(scene.hang(id, 10))
        assert await longest_write(scene.router, 4.0) < 3.5
        assert await longest_write(scene.router, 3.0) < 10 * CALL_S
        assert scene.reported == {id: "its disk is not responding"}
        await hanging
        await asyncio.sleep(10.0)
        assert not scene.reported
        assert scene.router.members[id].able
        assert scene.router.government.minority == (id,)

    play(script)


def test_a_disk_that_has_hung_does_not_excuse_the_next_one(play):
    async def script(scene):
        await scene.hang("c", 20)
        await asyncio.sleep(5.0)
        _, took_s = await asyncio.gather(scene.hang("a", 15), write(scene.router))
        assert took_s < 7.0

    play(script)


def test_no_citizen_is_given_up_if_all_disks_are_as_slow(play):
    async def script(scene):
        await asyncio.gather(scene.hang("a", 15), scene.hang("b", 15), write(scene.router))
        await scene.hang("c", 15)
        assert not [each for each in scene.router.events.known.events if each.kind == "silent"]
        assert scene.router.government.majority == ("a", "b")

    play(script)


def test_a_slow_citizen_that_keeps_up_is_not_left_behind(play):
    async def script(scene):
        scene.paces.update({id: {"log_weight": Limits().log_bytes} for id in "abc"})
        scene.paces["c"]["sync_s"] = 0.04
        await asyncio.sleep(8.0)
        assert scene.reported
        assert not scene.router.members["c"].bypassed_until

    play(script)


def test_five_voters_and_a_constituent_continue_with_a_slow_leader_and_then_a_hanging_one(play):
    async def script(scene):
        scene.paces["a"] = {"sync_s": 0.04}
        await asyncio.sleep(9.0)
        government = scene.router.government
        assert len(government.majority) == 3
        assert "a" in government.minority
        hanging = asyncio.ensure_future(scene.hang(government.leader, 8))
        assert await write(scene.router) < 3.5
        await asyncio.sleep(5.0)
        assert {"a", government.leader}.isdisjoint(scene.router.government.majority)
        await hanging

    play(script, more="def", parliament_size=5)


def test_two_slow_voters_of_five_are_left_out_but_not_three():
    ids = tuple("abcde")
    five = SimpleNamespace(
        parliament=ids, citizens=ids, majority=ids[:3], minority=ids[3:], quorum=3
    )
    assert slow_citizens.choose_successor(five, "ad", ids) == "e"
    assert slow_citizens.choose_successor(five, "abd", ids) is None
    assert slow_citizens.choose_successor(five, "ad", "abcd") is None
    assert slow_citizens.dispensable(five, "d", ids) == ["d"]
    assert slow_citizens.dispensable(five, "d", "acde") == []
    assert slow_citizens.dispensable(five, "ad", ids) == []
