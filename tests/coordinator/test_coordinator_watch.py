"""When the deputy acts for the coordinator, and when it leaves the work to it again."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError

from paxos_ray.coordinator import coordinator_watch
from paxos_ray.coordinator.coordinator_watch import CoordinatorWatch
from paxos_ray.coordinator.relaying.witnesses import Verdict, ask_witnesses
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.requests import Briefing
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import SOON_S, until_async

HOSTS = {"near": ("first", 2), "far": ("second", 2)}


class World:
    """A coordinator, the nodes that the deputy cannot reach, and what the voters report."""

    def __init__(self, monkeypatch):
        self.node = "first"
        self.error = None
        self.silent = set()
        self.verdicts = {}
        self.checks = 0
        self.is_pending = False
        self.actor = self
        for name in ("SILENCE_S", "CHECK_INTERVAL_S", "_MIN_BRIEFING_INTERVAL_S"):
            monkeypatch.setattr(coordinator_watch, name, 0.001)
        monkeypatch.setattr(coordinator_watch, "RESTART_S", SOON_S)
        monkeypatch.setattr(coordinator_watch, "find_named", lambda *_: self)
        monkeypatch.setattr(coordinator_watch, "Peer", lambda *_: self)
        monkeypatch.setattr(coordinator_watch, "actor_record", AsyncMock(return_value=self))
        monkeypatch.setattr(coordinator_watch, "raylet_address", self.raylet_address)
        monkeypatch.setattr(coordinator_watch, "process_answers", self.process_answers)
        self.watch = CoordinatorWatch("shop", NO_SECRET, self.ask_voters, lambda _: None)

    async def request(self, _):
        if self.error is not None:
            raise self.error
        return Briefing(news=1, node=self.node, voters=(), hosts=HOSTS)

    async def raylet_address(self, node):
        return node, 1

    async def process_answers(self, address, _):
        self.checks += address[1] == 1
        return address[0] not in self.silent

    async def ask_voters(self, address):
        return self.verdicts.get(address[0], Verdict.REACHABLE)

    async def start(self):
        self.listening = asyncio.ensure_future(self.watch.listen())
        await until_async(lambda: self.watch._raylet)
        self.loss = asyncio.ensure_future(self.watch.await_loss())

    def fall_silent(self, verdict=None):
        self.error = ActorUnavailableError("no connection", None)
        if verdict is not None:
            self.silent.add(self.node)
            self.verdicts[self.node] = verdict

    async def let_it_check(self):
        before = self.checks
        await until_async(lambda: self.checks > before + 5 or self.loss.done())


@pytest.fixture
def world(monkeypatch):
    return World(monkeypatch)


def run(play):
    asyncio.run(asyncio.wait_for(play(), SOON_S))


def test_the_deputy_acts_from_the_loss_of_the_node_until_the_coordinator_responds(world):
    async def play():
        await world.start()
        world.fall_silent(Verdict.LOST)
        assert await world.loss == {"near": HOSTS["near"]}
        world.loss = asyncio.ensure_future(world.watch.await_return())
        await world.let_it_check()
        assert not world.loss.done()
        world.error = None
        await world.loss

    run(play)


@pytest.mark.parametrize("verdict", [Verdict.REACHABLE, Verdict.UNKNOWN])
def test_the_deputy_stays_idle_if_the_voters_do_not_confirm_the_loss(world, verdict, monkeypatch):
    async def play():
        await world.start()
        world.fall_silent(verdict)
        await world.let_it_check()
        monkeypatch.setattr(coordinator_watch, "RESTART_S", 0.001)
        await world.let_it_check()
        assert not world.loss.done()

    run(play)


def test_the_deputy_stays_idle_if_a_briefing_arrives_during_its_probe(world):
    async def play():
        async def confirm_loss_after_a_briefing(_):
            world.watch._ask_voters = world.ask_voters  # later probes find the node reachable
            world.error = None
            await world.watch._heard.wait()
            has_verdict.set()
            return Verdict.LOST

        has_verdict = asyncio.Event()
        await world.start()
        world.fall_silent(Verdict.REACHABLE)
        await world.let_it_check()
        world.watch._ask_voters = confirm_loss_after_a_briefing
        await has_verdict.wait()
        world.fall_silent(Verdict.REACHABLE)
        await world.let_it_check()
        assert not world.loss.done()

    run(play)


def test_the_old_connection_gets_time_to_recover_after_a_long_link_failure(world, monkeypatch):
    async def play():
        loop, skipped = asyncio.get_running_loop(), SimpleNamespace(seconds=0.0)
        real_time = loop.time
        monkeypatch.setattr(loop, "time", lambda: real_time() + skipped.seconds)
        monkeypatch.setattr(coordinator_watch, "RESTART_S", 10.0)

        async def wait(seconds):
            skipped.seconds += seconds
            await world.let_it_check()

        await world.start()
        world.fall_silent(Verdict.REACHABLE)
        await wait(0)
        await wait(30)
        world.silent.clear()  # probes use new connections, so they succeed immediately
        await wait(0)
        await wait(25)
        assert not world.loss.done()
        await wait(60)
        assert world.loss.done()

    asyncio.run(play())


def test_a_coordinator_on_a_responsive_node_gets_time_to_restart(world, monkeypatch):
    async def play():
        await world.start()
        world.fall_silent()
        await world.let_it_check()
        assert not world.loss.done()
        monkeypatch.setattr(coordinator_watch, "RESTART_S", 0.001)
        assert await world.loss == {}

    run(play)


def test_the_deputy_does_not_act_while_a_new_islands_coordinator_is_starting(world, monkeypatch):
    async def play():
        world.is_pending = True
        world.fall_silent()
        world.listening = asyncio.ensure_future(world.watch.listen())
        world.loss = asyncio.ensure_future(world.watch.await_loss())
        await world.let_it_check()
        monkeypatch.setattr(coordinator_watch, "RESTART_S", 0.001)
        await world.let_it_check()
        assert not world.loss.done()

    run(play)


def test_the_deputy_yields_to_a_new_coordinator_that_only_the_voters_can_reach(world):
    async def play():
        await world.start()
        world.fall_silent(Verdict.LOST)
        await world.loss
        world.node = "second"
        world.fall_silent(Verdict.REACHABLE)
        await world.watch.await_return()
        assert world.watch._raylet == ("second", 1)

    run(play)


def test_the_watch_ends_when_the_island_is_shut_down(world):
    async def play():
        await world.start()
        world.error = ActorDiedError()
        await world.listening
        assert world.watch._has_ended

    run(play)


@pytest.mark.parametrize(
    ("responses", "verdict"),
    [
        ([False, False, "hangs"], Verdict.LOST),
        ([False, False, True], Verdict.LOST),
        ([False, True, "hangs"], Verdict.REACHABLE),
        ([False, "hangs", "hangs"], Verdict.UNKNOWN),
        ([False, UpgradeNeeded("old"), ActorDiedError()], Verdict.UNKNOWN),
    ],
)
def test_only_a_majority_of_the_voters_can_confirm_a_loss(responses, verdict, monkeypatch):
    limit_s = SOON_S if verdict is Verdict.LOST else 0.2
    monkeypatch.setattr("paxos_ray.coordinator.relaying.witnesses.RESPONSE_TIMEOUT_S", limit_s)

    def witness(response):
        async def request(_):
            if isinstance(response, Exception):
                raise response
            return await asyncio.Future() if response == "hangs" else response

        return SimpleNamespace(request=request)

    assert asyncio.run(ask_witnesses([*map(witness, responses)], 3, ("node", 1))) is verdict
