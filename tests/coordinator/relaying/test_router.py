"""How often a relay calls citizens, in particular those that do not respond."""

import asyncio
from math import inf
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError

from paxos_ray import Citizen, Government, NoQuorum, Position
from paxos_ray.coordinator.relaying import failure_handler as failure_handler_module
from paxos_ray.coordinator.relaying import router as router_module
from paxos_ray.coordinator.relaying.citizen_calls import HUNG_REQUEST_INTERVAL_S
from paxos_ray.coordinator.relaying.failure_detector import error_of
from paxos_ray.coordinator.relaying.members import LOST, CallLost, Member
from paxos_ray.coordinator.relaying.router import (
    FEW_RECIPIENTS,
    MAX_DELAY_FACTOR,
    REPLICATION_DELAY_S,
    Router,
)
from paxos_ray.coordinator.relaying.scheduling import TurnScheduler
from paxos_ray.coordinator.survey import report_of
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import READ, Bundle, CallResult, TurnResult
from paxos_ray.wire.requests import ReportStatus
from paxos_ray.wire.settings import Settings
from tests.coordinator.fake_citizens import Silent
from tests.core.harness import government
from tests.support.soon import until_async


@pytest.fixture(autouse=True)
def ray(monkeypatch: pytest.MonkeyPatch) -> None:
    """The actors are fakes, so they do not need Ray."""
    monkeypatch.setattr("ray.is_initialized", lambda: True)


def turn_of(republic: str) -> bytes:
    """Return the response of a citizen of the cluster `republic`, which claims to be the leader."""
    government = Government(
        position=Position(9, 0),
        majority=("b",),
        arrived={"b": Position(1, 0)},
        citizens={"b": Citizen(id="b", properties={}, cookie="b")},
    )
    result = CallResult(0, "retry", "")
    return seal(TurnResult((result,), 9, government, 5, True, "z", Position(9, 9), None, republic))


async def delivered(router: Router, id: str) -> Any:
    """The reply of a citizen to a request; None if it is lost."""
    reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    router.citizens.deliver(id, b"request", reply.set_result)
    found = await reply
    return None if found is LOST else found


def test_responses_from_another_cluster_are_ignored() -> None:
    async def run() -> None:
        router = Router("island", Settings(), "rome+1-x")
        member = Member("b", Silent())
        router.members["b"] = member

        assert not await router.continue_round(member, turn_of("rome"))
        assert (router.government, router.known, member.top) == (None, 0, None)
        assert router.members == {}
        assert router.foreign == {"b": (member, "rome")}
        assert not member.able, "and it is not called again"
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize("is_candidate", [True, False])
def test_a_candidate_does_not_wait_for_a_hung_citizen(is_candidate: bool) -> None:
    async def run() -> None:
        router = Router("island", Settings())
        sender, hung = Member("a", Silent()), Member("b", Silent(), hung_at=0.0)
        hung.probed_at = -inf
        router.members.update(a=sender, b=hung)
        bundle = Bundle("key", (("b", b"request"),))
        turn = TurnResult((), 0, None, None, is_candidate, None, None, bundle, "")
        relaying = asyncio.create_task(router.continue_round(sender, turn))
        await asyncio.sleep(0)
        assert (bool(sender.calls), bool(hung.calls)) == (is_candidate, not is_candidate)
        relaying.cancel()
        router.close()

    asyncio.run(run())


@pytest.mark.may_log("a round failed: .*'Denied'")  # the fake answers a turn with nonsense
def test_a_citizen_that_hangs_gets_few_calls_until_it_responds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        failure_handler_module,
        "FIRST_PROBE_INTERVAL_S",
        failure_handler_module.MAX_PROBE_INTERVAL_S,
    )

    async def run() -> None:
        router = Router("island", Settings(ping_ms=10, timeout_ms=40))
        handle = Silent()
        member = Member("b", handle)
        router.members["b"] = member
        assert await delivered(router, "b") is None
        assert member.hung_at is not None
        sent = handle.calls
        for _ in range(50):
            assert await delivered(router, "b") is None
        assert handle.calls == sent + 1, "one to see whether it answers after all"
        member.probed_at -= HUNG_REQUEST_INTERVAL_S
        assert await delivered(router, "b") is None
        assert handle.calls == sent + 2
        handle.goes_on.set()
        member.probed_at -= HUNG_REQUEST_INTERVAL_S
        assert await delivered(router, "b") == b"reply"
        for _ in range(100):  # let the router process the late answers
            await asyncio.sleep(0)
        assert member.hung_at is None
        assert await delivered(router, "b") == b"reply"
        router.close()

    asyncio.run(run())


def test_a_citizen_does_not_count_as_hung_if_only_a_user_s_timeout_is_over() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router.members["b"] = member = Member("b", Silent())
        assert await report_of(router, member, False, 0.01) is None
        assert member.able
        assert not member.calls
        with pytest.raises(CallLost):
            await router.citizens.call(member, member.citizen.request(ReportStatus()), 0.01)
        assert not member.able, "the router's own time limits do count"
        router.close()

    asyncio.run(run())


def test_a_round_ends_when_the_citizen_does_not_respond() -> None:
    async def run() -> None:
        router = Router("island", Settings(ping_ms=10, timeout_ms=40))
        router.members["a"] = member = Member("a", Silent())
        assert not await router.run_round(member, "turn")
        assert not member.calls
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize("suspected", [False, True])
def test_an_unreachable_citizen_counts_as_hung_until_it_responds(
    suspected: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failure_handler_module, "MAX_PROBE_INTERVAL_S", 0.01)

    async def run() -> None:
        router = Router("island", Settings())
        handle = Silent()
        router.members["b"] = member = Member("b", handle)
        away = ActorUnavailableError("no way there", None)
        answers: list[Exception | None] = [away, away, away, None]

        async def probed() -> None:
            if not answers:  # the router goes on watching the citizen
                return
            if (answer := answers.pop(0)) is not None:
                raise answer
            assert member.hung_at is not None

        handle.probe = SimpleNamespace(remote=probed)  # type: ignore[attr-defined]
        if suspected:
            probe = asyncio.ensure_future(error_of(probed()))
            await probe  # it fails before `suspect` is called
            router.failure_handler.suspect(member, probe)
        else:
            router.failure_handler.on_timeout(member, error_of(probed()))
        await until_async(lambda: member.hung_at is None)
        assert answers == []
        assert not member.dead
        router.close()

    asyncio.run(run())


def test_a_suspected_citizen_that_is_dead_is_recognised_as_dead() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router.members["b"] = member = Member("b", Silent())

        async def probed() -> None:
            raise ActorDiedError

        router.failure_handler.suspect(member, asyncio.ensure_future(error_of(probed())))
        await until_async(lambda: member.hung_at is None)
        assert member.dead
        router.close()

    asyncio.run(run())


def test_a_suspected_citizen_counts_as_back_as_soon_as_it_responds_to_its_probe() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router.members["b"] = member = Member("b", Silent())
        probe: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        router.failure_handler.suspect(member, probe)
        assert member.hung_at is not None
        probe.set_result(0)  # what a citizen answers that is not busy
        for _ in range(10):
            await asyncio.sleep(0)
        assert member.hung_at is None
        router.close()

    asyncio.run(run())


def test_replication_to_many_citizens_is_less_frequent() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router.members["b"] = replicator = Member("b", Silent())

        def pause_s(recipients: int) -> float:
            router._recipients["b"] = tuple(map(str, range(recipients)))
            return router._replication_delay_s(replicator)

        router.queue.asked_at = -1e9
        idle = [pause_s(recipients) for recipients in (0, 50)]
        assert idle[0] == idle[1] < REPLICATION_DELAY_S, "no client is waiting"
        asked = asyncio.ensure_future(router.ask(READ, b""))
        await asyncio.sleep(0)
        assert router.busy
        few = [pause_s(recipients) for recipients in (0, 2, FEW_RECIPIENTS)]
        assert few == [REPLICATION_DELAY_S] * 3
        assert pause_s(2 * FEW_RECIPIENTS) == 2 * REPLICATION_DELAY_S
        assert pause_s(1_000) == MAX_DELAY_FACTOR * REPLICATION_DELAY_S
        asked.cancel()
        router.close()

    asyncio.run(run())


def test_the_last_governments_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(router_module, "HISTORY_LENGTH", 2)

    async def run() -> None:
        router = Router("island", Settings())
        for number in range(17, 21):
            router._install(government("ab", "c", "", number=number, acclimated="abc"))
        assert list(router.leader_history) == [(19, "a"), (20, "a")]
        router.close()

    asyncio.run(run())


def test_a_new_government_schedules_the_citizens_that_must_act() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        before = government("ab", "c", "defghi", number=19, acclimated="abcdefghi")
        members = {id: Member(id, Silent()) for id in before.citizens}
        router.members.update(members)
        router._install(before)
        assert all(member.due is not None for member in members.values()), "nobody is forgotten"
        for member in members.values():
            router.schedule(member, 60.0)
        router._install(government("ab", "c", "defghi", number=20, acclimated="abcdefgh"))
        soon = {
            id for id, member in members.items() if router.scheduler.since(member.due or 0) > -30
        }
        assert soon == {*"abc", "i"}, "those that replicate further, and one that lacks the state"
        router.close()

    asyncio.run(run())


def test_a_call_that_just_arrived_does_not_fail_with_no_quorum() -> None:
    async def run() -> None:
        router = Router("island", Settings())
        router._quorum = SimpleNamespace(check=lambda *_: NoQuorum("two are missing"))
        outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        router.submit(READ, b"", outcome)
        router.sweep()
        assert not outcome.done(), "the majority may just have come back"
        router.queue._others[0].asked_at -= router_module.QUORUM_GRACE_S * 1.01
        router.sweep()
        assert isinstance(outcome.exception(), NoQuorum)
        router.close()

    asyncio.run(run())


def test_a_turn_that_is_postponed_comes_once_and_not_early() -> None:
    async def run() -> None:
        loop, turns = asyncio.get_running_loop(), asyncio.Queue()
        times, member = (
            TurnScheduler(lambda _: turns.put_nowait(loop.time())),
            Member("b", Silent()),
        )
        began = loop.time()
        for delay_s in (3_600, 0.001, 0.02, 0.05):
            times.schedule(member, delay_s)
        assert await asyncio.wait_for(turns.get(), 60) >= began + 0.049
        assert member.timer is None

    asyncio.run(run())


@pytest.mark.parametrize("meanwhile", [False, True])
def test_a_round_takes_the_place_of_the_turn_that_was_scheduled(meanwhile: bool) -> None:
    """Otherwise an empty round would follow each slow write, and delay the next one."""

    async def run() -> None:
        router = Router("island", Settings())
        member = router.members["b"] = Member("b", Silent())
        router.schedule(member, 0.0)
        router._start_round(member, None)
        if meanwhile:
            router.schedule(member, 0.0, sooner=True)
        await until_async(lambda: member.due is None)
        assert member.busy and member.turn_pending == meanwhile
        router.close()

    asyncio.run(run())


def test_a_leader_that_died_with_the_coordinator_is_reported_immediately(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The deputy may learn of the death before it learns who leads."""

    async def run() -> None:
        router, notified = Router("island", Settings()), []
        monkeypatch.setattr(router.failure_handler, "notify_candidates", notified.append)
        router.members.update({id: Member(id, Silent()) for id in "abc"})
        router.failure_handler.on_death(router.members["a"])
        router._install(government("ab", "c", number=19))
        router._install(government("bc", "a", number=20))
        assert notified == ["a"]
        router.close()

    asyncio.run(run())


def test_a_calls_timeout_grows_with_its_bytes_and_after_a_timeout() -> None:
    async def run() -> None:
        router = Router("island", Settings(ping_ms=10, timeout_ms=40))
        router.members.update({id: Member(id, Silent()) for id in "ab"})
        assert await delivered(router, "a") is None
        assert router.citizens.patience.stretch == 2
        router.citizens.deliver("b", bytes(16 << 20), lambda _: None)
        ((answer, began),) = router.members["b"].calls.items()
        assert answer.due - began == pytest.approx(5 * 0.032)
        router.close()

    asyncio.run(run())


def test_a_restarted_citizen_is_reported_as_back_only_when_it_responds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        router, handle = Router("island", Settings()), Silent()
        back: list[str] = []
        monkeypatch.setattr(router.narrator, "on_answer", back.append)
        monkeypatch.setattr(router, "schedule", lambda *_: None)

        router.failure_handler.unusable_files["b"] = "the disk is full"
        router.on_restarted(Member("b", handle))
        assert not back
        await until_async(lambda: handle.calls)
        assert not back
        handle.goes_on.set()
        await until_async(lambda: back == ["b"])
        assert not router.failure_handler.unusable_files
        router.close()

    asyncio.run(run())
