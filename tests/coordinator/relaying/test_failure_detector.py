"""Which citizens the failure detector suspects, depending on how their processes respond."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError

from paxos_ray.coordinator.relaying import failure_detector as detector_module
from paxos_ray.coordinator.relaying.citizen_calls import CitizenCalls
from paxos_ray.coordinator.relaying.failure_detector import FailureDetector
from paxos_ray.coordinator.relaying.members import LOST, Member, PendingAnswer
from tests.support.fake_cluster import SimulatedLoop
from tests.support.soon import until_async

SOON_S = 60.0


class Remote:
    """A method of a process that responds to probes, does not respond, or is dead: see `answer`."""

    def __init__(self, answer: str) -> None:
        self.answer = answer
        self.asked = 0

    def remote(self, *_: object) -> asyncio.Future[int]:
        self.asked += 1
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if self.answer == "there":
            future.set_result(0)
        elif self.answer == "at work":
            future.set_result(2_000)
        elif self.answer == "dead":
            future.set_exception(ActorDiedError())
        elif self.answer == "away":
            future.set_exception(ActorUnavailableError("no way there", None))
        return future


class Process:
    def __init__(self, id: str, answer: str) -> None:
        self.probe = Remote(answer)
        self.turn = self.receive = self.sent = self.unreachable = self.probe
        self._actor_id = self
        self.id = id

    def hex(self) -> str:
        return self.id


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(detector_module, "QUIET_S", 0.02)
    monkeypatch.setattr(detector_module, "PROBE_LIMIT_S", 0.05)
    monkeypatch.setattr(detector_module, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(detector_module, "STARVED_AFTER_S", SOON_S)  # other tests may have the CPU


class Setup:
    """One citizen for each of `answers`. The first one has a pending call."""

    def __init__(self, *answers: str) -> None:
        self.members: dict[str, Member] = {}
        for number, answer in enumerate(answers):
            member = Member(f"c{number}", Process(f"c{number}", answer))
            member.introduction = SimpleNamespace(ray_address=None)  # type: ignore[assignment]
            self.members[member.id] = member
        self.first = self.members["c0"]
        self.suspected: list[str] = []
        self.long_work: list[tuple[str, int]] = []
        self.watch = FailureDetector(self.members, self.suspect, self.on_long_work)

    def on_long_work(self, member: Member, past_ms: int) -> None:
        self.long_work.append((member.id, past_ms))

    def suspect(self, member: Member, probe: Any) -> None:
        self.suspected.append(member.id)
        member.hung_at = 1.0

    def probed(self, id: str = "c0") -> int:
        return int(self.members[id].handle.probe.asked)

    async def play(self, condition: Callable[[], bool]) -> None:
        """Run the failure detector until `condition()` is true. Meanwhile a call to the first
        citizen is pending."""
        looking = asyncio.create_task(self.watch.run())
        call = expected(self.first)
        await until_async(condition)
        call.drop()
        self.watch.close()
        await looking


def expected(member: Member, done: Callable[[Any], None] = lambda _: None) -> PendingAnswer:
    """A call to this citizen that gets no response."""
    now = asyncio.get_running_loop().time()
    return PendingAnswer(member, done, None, now, SOON_S, owed=False)  # type: ignore


def run(scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run the scenario in simulated time, which a busy machine cannot disturb."""
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        runner.run(asyncio.sleep(1_000))  # a real clock is never near 0
        runner.run(scenario())


def test_a_silent_citizen_is_suspected_if_another_one_responds() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "there", "silent")
        await setup.play(lambda: bool(setup.suspected))
        assert setup.suspected == ["c0"], "nobody waits for c2"

    run(scenario)


def test_a_call_may_finish_before_its_citizen_is_probed() -> None:
    async def scenario() -> None:
        setup = Setup("at work", "there")
        await setup.watch._check(setup.first)
        assert setup.long_work == [("c0", 0)]

    run(scenario)


def test_an_unreachable_citizen_is_suspected_if_another_one_is_reachable() -> None:
    async def scenario() -> None:
        setup = Setup("away", "there")
        await setup.play(lambda: bool(setup.suspected))
        isolated = Setup("away", "away", "silent")
        await isolated.play(lambda: isolated.probed() >= 3)
        assert isolated.suspected == []

    run(scenario)


def test_a_citizen_that_responds_to_probes_is_not_suspected_but_probed_again() -> None:
    async def scenario() -> None:
        setup = Setup("there", "there")
        await setup.play(lambda: setup.probed() >= 4)
        assert setup.suspected == []

    run(scenario)


def test_no_citizen_is_suspected_if_none_responds() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "silent", "silent")
        await setup.play(lambda: setup.probed() >= 3)
        assert setup.suspected == []
        alone = Setup("silent")
        await alone.play(lambda: alone.probed() >= 3)
        assert alone.suspected == []

    run(scenario)


def test_dead_citizens_are_not_suspected() -> None:
    async def scenario() -> None:
        setup = Setup("dead", "there")
        await setup.play(lambda: setup.probed() >= 3)
        assert setup.suspected == []

    run(scenario)


def test_a_dead_citizen_does_not_prove_that_the_network_works() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "dead")
        await setup.play(lambda: setup.probed() >= 3)
        assert setup.suspected == []

    run(scenario)


def test_no_citizen_is_suspected_if_the_detector_itself_was_delayed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(detector_module, "STARVED_AFTER_S", -1.0)  # every check is too late

    async def scenario() -> None:
        setup = Setup("silent", "there")
        await setup.play(lambda: setup.probed() >= 3)
        assert setup.suspected == []

    run(scenario)


def test_citizens_without_pending_calls_are_not_probed() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "there")
        looking = asyncio.create_task(setup.watch.run())
        await asyncio.sleep(0.2)
        setup.watch.close()
        await looking
        assert setup.probed("c0") == setup.probed("c1") == 0

    run(scenario)


def test_only_some_of_many_citizens_are_probed_at_a_time_and_in_turn() -> None:
    """Probes of fifty slow citizens must not slow them down further."""

    async def scenario() -> None:
        setup = Setup("there", *["there"] * 49)
        await setup.play(lambda: setup.probed() >= 3)
        asked = [setup.probed(id) for id in setup.members if id != "c0"]
        assert sum(asked) <= (setup.probed() + 1) * detector_module.WITNESSES
        assert max(asked) == 1

    run(scenario)


def test_a_citizen_is_probed_once_for_all_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(detector_module, "PROBE_LIMIT_S", SOON_S)

    async def scenario() -> None:
        setup = Setup(*["silent"] * 50)
        for member in setup.members.values():
            expected(member)
        looking = asyncio.create_task(setup.watch.run())
        await until_async(lambda: all(map(setup.probed, setup.members)))
        setup.watch.close()
        assert max(map(setup.probed, setup.members)) == 1
        for check in asyncio.all_tasks() - {looking, asyncio.current_task()}:
            check.cancel()
        await looking

    run(scenario)


def test_citizens_without_pending_calls_are_probed_first_for_comparison() -> None:
    async def scenario() -> None:
        setup = Setup("silent", *["silent"] * 48, "there")
        for id in list(setup.members)[1:-1]:
            expected(setup.members[id])
        await setup.play(lambda: bool(setup.suspected))
        assert "c49" not in setup.suspected

    run(scenario)


def test_calls_to_an_abandoned_citizen_fail_immediately() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "there")
        ended: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        expected(setup.first, ended.set_result)
        setup.first.give_up()
        async with asyncio.timeout(SOON_S / 2):
            assert await ended is LOST
        assert not setup.first.calls

    run(scenario)


@contextlib.asynccontextmanager
async def process_at(setup: Setup, *, greets: bool) -> AsyncIterator[None]:
    """Open a port for the first citizen's process. It always accepts connections, as the system
    does for a stopped process. It sends something only if `greets` is true."""

    writers: list[asyncio.StreamWriter] = []

    async def come(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        if greets:
            writer.write(b"hello")
        with contextlib.suppress(ConnectionError):
            while await reader.read(64):
                pass
        writer.close()

    server = await asyncio.start_server(come, "127.0.0.1", 0)
    ray_address = server.sockets[0].getsockname()
    setup.first.introduction = SimpleNamespace(ray_address=ray_address)  # type: ignore[assignment]
    async with server:
        yield
        await until_async(lambda: not setup.first.is_checked)
        await until_async(lambda: all(writer.is_closing() for writer in writers))


def test_a_live_process_with_a_blocked_interpreter_is_not_suspected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(detector_module, "PROBE_LIMIT_S", SOON_S)

    async def scenario() -> None:
        setup = Setup("silent", "there")
        async with process_at(setup, greets=True):
            await setup.play(lambda: len(setup.long_work) >= 3)
            assert setup.suspected == []
            assert {id for id, _ in setup.long_work} == {"c0"}

    asyncio.run(scenario())


def test_a_stopped_process_is_suspected_though_its_port_accepts_connections() -> None:
    async def scenario() -> None:
        setup = Setup("silent", "there")
        async with process_at(setup, greets=False):
            await setup.play(lambda: bool(setup.suspected))
            assert setup.suspected == ["c0"]
            assert setup.long_work == []

    asyncio.run(scenario())


def test_a_busy_citizen_gets_more_time_and_the_others_learn_how_much() -> None:
    async def scenario() -> None:
        setup = Setup("at work", "there")
        began = asyncio.get_running_loop().time()
        given: list[float] = []

        def observe() -> bool:
            given.extend(call.due for call in setup.first.calls)
            return len(setup.long_work) >= 3

        await setup.play(observe)
        took_ms = 1000 * (asyncio.get_running_loop().time() - began)
        assert setup.suspected == []
        assert max(given) >= min(given)
        assert sum(past_ms for _, past_ms in setup.long_work) <= took_ms, "no time is told twice"

    run(scenario)


def test_a_citizen_that_is_busy_for_too_long_is_suspected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(detector_module, "MAX_LONG_WORK_S", 0.1)

    async def scenario() -> None:
        setup = Setup("at work", "there")
        await setup.play(lambda: bool(setup.suspected))
        assert setup.long_work, "at first it was given time"

    run(scenario)


def test_a_citizen_that_was_busy_a_moment_ago_may_be_silent_for_longer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(detector_module, "LONG_WORK_GRACE_S", 0.3)

    async def scenario() -> None:
        setup = Setup("at work", "there")

        def observe() -> bool:
            if len(setup.long_work) >= 2:
                setup.first.handle.probe.answer = "silent"
            return bool(setup.suspected)

        await setup.play(observe)
        assert asyncio.get_running_loop().time() - setup.first.long_work_at >= 0.3

    run(scenario)


class SilentLine:
    def __init__(self) -> None:
        self.time = asyncio.get_running_loop().time
        self.heard_at = self.time()
        self.is_closed = False

    @property
    def silent_s(self) -> float:
        return self.time() - self.heard_at

    def close(self) -> None:
        self.is_closed = True


@pytest.mark.parametrize(
    ("events", "is_closed"),
    [
        ("idle idle", True),
        ("busy idle idle", True),
        ("idle", False),
        ("busy idle", False),  # the work has just ended, and its answer is on the way
        ("idle busy idle", False),
        ("idle data idle", False),
    ],
)
def test_a_silent_line_is_closed_only_if_its_citizen_stays_idle(events, is_closed, caplog) -> None:
    async def scenario() -> None:
        setup = Setup("there", "there")
        line = setup.first.citizen.line = SilentLine()
        expected(setup.first)
        for event in events.split():
            await asyncio.sleep(1.1 * detector_module.QUIET_S)
            if event == "data":
                line.heard_at = line.time()
            else:
                setup.first.handle.probe.answer = "at work" if event == "busy" else "there"
                await setup.watch._check(setup.first)
        assert line.is_closed == is_closed == ("citizen c0" in caplog.text)
        assert setup.suspected == []

    run(scenario)


@pytest.mark.parametrize(("size", "is_closed"), [(100, True), (1 << 20, False)])
def test_a_line_is_not_closed_while_a_large_pulse_may_be_in_transit(size, is_closed) -> None:
    async def scenario() -> None:
        setup = Setup("there", "there")
        member = setup.first
        line = member.citizen.line = SilentLine()
        member.citizen.submit = Mock()
        calls = CitizenCalls({member.id: member}, Mock(), Mock(), limit_s=60.0)
        calls.deliver(member.id, bytes(size), Mock())
        for _ in range(2):
            await asyncio.sleep(1.1 * detector_module.QUIET_S)
            await setup.watch._check(member)
        assert line.is_closed == is_closed

    run(scenario)
