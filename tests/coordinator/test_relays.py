"""Two relays serve one island at the same time, and the clients of both get responses soon."""

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import ActorUnavailableError

from paxos_ray.coordinator.deputy import Deputy
from paxos_ray.coordinator.membership import membership as membership_module
from paxos_ray.coordinator.relaying import discovery as discovery_module
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.wire import messages
from tests.support import fake_cluster
from tests.support.fake_cluster import (
    CALL_S,
    FakeCluster,
    Handle,
    Reference,
    longest_write,
    until,
    write,
)

SOON_S = 1.0
RESEND_SHARE = 0.25  # share of the timeout after which a leader repeats an unanswered pulse
LONG_S = 5.0

Play = Callable[[FakeCluster], Coroutine[Any, Any, None]]


@pytest.fixture
def perform(monkeypatch: pytest.MonkeyPatch) -> Callable[[Play], None]:
    """Return a function that runs a coroutine with an island of three citizens."""

    def run(play: Play) -> None:
        async def whole() -> None:
            cluster = FakeCluster()
            await cluster.open()
            await play(cluster)
            cluster.close()

        with fake_cluster.simulated_loop(monkeypatch) as loop:
            loop.run_until_complete(whole())

    return run


class FakeControlService:
    """Ray's control service. It responds to a request only when `answer` is called."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked: list[str] = []
        self._answer: asyncio.Future[Member | None] | None = None
        monkeypatch.setattr(discovery_module.asyncio, "to_thread", self._look_up)

    def answer(self, member: Member | None) -> None:
        assert self._answer is not None
        self._answer.set_result(member)

    async def _look_up(self, function: object, island: str, id: str, _: object) -> Member | None:
        self.asked.append(id)
        self._answer = asyncio.get_running_loop().create_future()
        return await self._answer


def test_both_relays_serve_their_clients(perform: Callable[[Play], None]) -> None:
    async def play(cluster: FakeCluster) -> None:
        first, second = await cluster.enter(), await cluster.enter()
        known = first.known
        longest = await asyncio.gather(longest_write(first, LONG_S), longest_write(second, LONG_S))
        assert max(longest) < 40 * CALL_S
        assert first.known == second.known == known, "that costs no election"

    perform(play)


@pytest.mark.slow
def test_a_relay_that_hangs_with_a_pulse_of_the_leader_delays_others_only_briefly(
    perform: Callable[[Play], None],
) -> None:
    async def play(cluster: FakeCluster) -> None:
        loop = asyncio.get_running_loop()
        stands_until = 0.0

        def way_s() -> float:
            return CALL_S + max(0.0, stands_until - loop.time())

        first, second = await cluster.enter(way_s), await cluster.enter()
        known = second.known
        asked = asyncio.ensure_future(longest_write(first, LONG_S))
        for number in range(12):  # it hangs at different points of both relays' rounds
            stood = asyncio.ensure_future(longest_write(second, 0.4 + number * CALL_S * 5 / 6))
            await stood
            stands_until = loop.time() + 1.5
            patience_s = RESEND_SHARE * cluster.settings.timeout_ms / 1000
            assert await longest_write(second, 1.5) < patience_s + 40 * CALL_S < SOON_S
        asked.cancel()
        assert second.known == known, "that costs no election"

    perform(play)


@pytest.mark.slow
def test_a_relay_that_gets_no_responses_from_ray_serves_its_clients(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """One relay cannot reach the control service, and the other one launches new citizens."""
    control_service = FakeControlService(monkeypatch)

    async def play(cluster: FakeCluster) -> None:
        cut_off, other = await cluster.enter(), await cluster.enter()
        writing = asyncio.ensure_future(longest_write(cut_off, LONG_S))
        await cluster.arrive(other, "d")
        await cluster.arrive(other, "e")
        await until(other, lambda government: len(government.parliament) == 5)
        known = other.known
        assert await longest_write(other, LONG_S) < SOON_S
        assert await writing < SOON_S
        assert await longest_write(cut_off, LONG_S) < SOON_S, "whether or not the other has clients"
        assert set(control_service.asked) == {"d", "e"} and "d" not in cut_off.members
        assert other.known == known, "a relay that lacks a citizen causes no election"

    perform(play)


def test_a_single_relay_sends_pulses_to_the_citizens_that_it_knows(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does not leave pulses to other relays forever."""
    control_service = FakeControlService(monkeypatch)

    async def play(cluster: FakeCluster) -> None:
        cut_off, other = await cluster.enter(), await cluster.enter()
        await cluster.arrive(other, "d")
        cluster.leave(other)
        assert await write(cut_off) < 2 * cluster.settings.timeout_ms / 1000
        assert control_service.asked == ["d"]

    perform(play)


def test_a_single_relay_soon_continues_at_full_speed(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """It finds out that it is alone, also without clients."""
    FakeControlService(monkeypatch)

    async def play(cluster: FakeCluster) -> None:
        one, other = await cluster.enter(), await cluster.enter()
        await cluster.arrive(other, "d")
        cluster.leave(other)
        async with asyncio.timeout(3 * cluster.settings.timeout_ms / 1000):
            await one.ask(messages.EMIGRATE, "d")
        assert await longest_write(one, LONG_S) < SOON_S

    perform(play)


def test_an_unknown_citizen_is_known_once_ray_has_responded(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    control_service = FakeControlService(monkeypatch)

    async def play(cluster: FakeCluster) -> None:
        cut_off, other = await cluster.enter(), await cluster.enter()
        await cluster.arrive(other, "d")
        await write(cut_off)
        assert cut_off.discovery.unknown == ("d",)
        control_service.answer(other.members["d"])
        cluster.leave(other)
        await asyncio.sleep(0.0)
        assert await write(cut_off) < 40 * CALL_S
        assert cut_off.members["d"].listed

    perform(play)


def test_a_citizen_that_ray_does_not_know_is_not_waited_for(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ray does not know citizens that are dead."""
    control_service = FakeControlService(monkeypatch)

    async def play(cluster: FakeCluster) -> None:
        first, other = await cluster.enter(), await cluster.enter()
        await cluster.arrive(other, "d")
        await write(first)
        cluster.leave(other)
        control_service.answer(None)
        await asyncio.sleep(0.0)
        assert first.discovery.unknown == ()
        assert await write(first) < SOON_S
        assert await first.discovery.find("d") is None
        assert control_service.asked == ["d"], "it has just been asked"

    perform(play)


class UnreachableHandle:
    """The handle of an actor whose node is lost. Ray says that it cannot be reached, or nothing."""

    def __init__(self, silent: bool) -> None:
        self._actor_id = SimpleNamespace(hex=lambda: "a")
        self._silent = silent

    def __getattr__(self, name: str) -> Any:
        return SimpleNamespace(remote=lambda *_: Reference(asyncio.ensure_future(self._call())))

    async def _call(self) -> None:
        await asyncio.sleep(1e6 if self._silent else CALL_S)
        raise ActorUnavailableError("its node is lost", None)


@pytest.mark.parametrize(("silent", "soon_s"), [(True, 0.5), (False, 0.1)])
def test_a_deputy_soon_replaces_a_leader_that_was_lost_with_the_coordinator(
    silent: bool,
    soon_s: float,
    perform: Callable[[Play], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(membership_module, "Nodes", lambda *_: SimpleNamespace(here=""))

    async def play(cluster: FakeCluster) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(10.0)  # a real clock is never near 0
        deputy = Deputy("island", "republic", cluster.settings)
        others = {id: Handle(id, cluster.actors[id], lambda: CALL_S) for id in ("b", "c")}
        deputy._citizens = {"a": UnreachableHandle(silent), **others}
        began = loop.time()
        await deputy.open()
        assert loop.time() - began < soon_s
        router = deputy._awake().router
        assert router.government is not None and router.government.leader == "b"
        router.close()

    perform(play)


def test_a_relay_has_a_leader_replaced_that_ray_has_given_up(
    perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader continues with another relay, on a node that only Ray's control service cannot
    reach."""

    async def no_actor(*_: object) -> None:
        pass

    monkeypatch.setattr(discovery_module.asyncio, "to_thread", no_actor)

    async def play(cluster: FakeCluster) -> None:
        first, second = await cluster.enter(), await cluster.enter()
        second.forget(second.members["a"])
        longest = asyncio.ensure_future(longest_write(first, LONG_S))
        assert await write(second) < 2 * fake_cluster.SWEEP_S
        assert second.government is not None and second.government.leader == "b"
        assert await longest < SOON_S, "and the other relay has followed"

    perform(play)


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["b", "c"])
def test_a_follower_is_replaced_that_ray_has_given_up(
    lost: str, perform: Callable[[Play], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The follower still responds to a relay on its node, which only Ray's control service cannot
    reach."""

    async def no_actor(*_: object) -> None:
        pass

    async def silence(_: str) -> None:
        await asyncio.get_running_loop().create_future()

    monkeypatch.setattr(discovery_module.asyncio, "to_thread", no_actor)

    async def play(cluster: FakeCluster) -> None:
        cut_off, other = await cluster.enter(), await cluster.enter()
        monkeypatch.setattr(cut_off.discovery, "_look_up", silence)
        other.forget(other.members[lost])
        writing = [asyncio.ensure_future(longest_write(each, 10.0)) for each in (cut_off, other)]
        await cluster.arrive(other, "d")
        async with asyncio.timeout(9.0):
            await until(other, lambda government: lost not in government.citizens)
        assert max(await asyncio.gather(*writing)) < SOON_S, "both go on to serve their clients"

    perform(play)
