"""An island in this process behaves like a real one, and lets a test control time and faults."""

import asyncio
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import paxos_ray
from paxos_ray import (
    InvalidArgument,
    IslandShutDown,
    NoQuorum,
    OutcomeUnknown,
    TimedOut,
    testing,
)
from tests.machines.users import Reminders
from tests.support.late_caller import stopped_client
from tests.support.soon import until, waiting_watches
from tests.testing.both import LIMIT_S, PROGRAMS


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as local:
        yield local


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.__name__)
def test_a_program_works(island: testing.LocalIsland, program: Callable[[Any], None]) -> None:
    program(island)


def test_time_passes_when_the_test_says_so(island: testing.LocalIsland) -> None:
    jobs, other = island.queue("jobs"), island.another_client().queue("jobs")
    jobs.put("job")
    taken = jobs.take(timeout_s=LIMIT_S, lease_ms=60_000)
    island.advance(59_999)
    with pytest.raises(TimedOut):
        other.take(timeout_s=0.05)
    island.advance(1)
    assert other.take(timeout_s=LIMIT_S).id == taken.id


def test_timers_follow_the_time(island: testing.LocalIsland) -> None:
    reminders = island.deploy("reminders", Reminders)
    reminders.repeat(1_000, "beat")
    island.advance(999)
    assert reminders.read() == []
    island.advance(2_001)
    assert len(reminders.read()) == 3


def test_a_caller_learns_that_its_session_has_ended(island: testing.LocalIsland) -> None:
    failed: list[Exception] = []

    def call() -> None:
        try:
            island.queue("jobs").call("sum", timeout_s=LIMIT_S)
        except OutcomeUnknown as error:
            failed.append(error)

    thread = threading.Thread(target=call)
    thread.start()
    until(lambda: waiting_watches(island) == 1)
    island.end_session()
    thread.join(LIMIT_S)
    assert len(failed) == 1


def test_a_call_without_a_response_leaves_no_request(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")
    jobs.size()
    with island.without_quorum(), pytest.raises(NoQuorum):
        jobs.call("sum", timeout_s=0.05)
    other = island.another_client().queue("jobs")
    other.answer(other.take(timeout_s=LIMIT_S), 5)
    until(lambda: jobs.outcome(1) == jobs.outcome(2) == ("gone", None))


def test_a_ready_item_is_taken_immediately_after_a_session_has_ended(
    island: testing.LocalIsland,
) -> None:
    island.queue("jobs").put("sum")
    island.end_session()
    assert island.queue("jobs").take(timeout_s=0).value == "sum"


def test_a_lock_is_lost_with_its_session(island: testing.LocalIsland) -> None:
    lock, other = island.lock("till"), island.another_client().lock("till")
    first = lock.acquire()
    island.advance(10 * 60_000)  # a living client keeps it
    with pytest.raises(TimedOut):
        other.acquire(timeout_s=0.05)
    island.end_session()
    assert other.acquire(timeout_s=LIMIT_S) > first


def test_faults_on_request(island: testing.LocalIsland) -> None:
    visits = island.counter("visits")
    assert visits.increment(1) == 1
    with island.without_quorum():
        pending = visits.increment.remote(1)
        with pytest.raises(NoQuorum):
            pending.result(LIMIT_S)
        with pytest.raises(NoQuorum):
            visits.value(timeout_s=LIMIT_S)
    assert visits.increment(1) == 3
    island.lose_answer()
    with pytest.raises(OutcomeUnknown):
        visits.increment(1)
    assert visits.value() == 4


def test_pytest_has_a_fixture(paxos_island: testing.LocalIsland) -> None:
    assert paxos_island.counter("visits").increment(1) == 1


def test_a_pickled_handle_only_works_in_this_process(island: testing.LocalIsland) -> None:
    packed = pickle.dumps(island.counter("visits"))
    assert pickle.loads(packed).increment(1) == 1
    loading = [sys.executable, "-c", "import pickle, sys; pickle.load(sys.stdin.buffer)"]
    other = subprocess.run(loading, input=packed, capture_output=True, check=False)
    assert b"exists only in the process that ran its test" in other.stderr


def test_an_island_that_is_shut_down_rejects_calls(island: testing.LocalIsland) -> None:
    other = island.another_client()
    island.shutdown()
    for each in (island, other):
        with pytest.raises(IslandShutDown):
            each.counter("visits").increment(1)
    with pytest.raises(InvalidArgument):
        testing.island("")


def test_pending_writes_are_applied_when_there_is_a_majority_again(
    island: testing.LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    visits = island.counter("visits")
    for number in range(1, 6):
        with island.without_quorum():
            responses = [visits.increment.remote(1) for _ in range(20)]
            with pytest.raises(NoQuorum):
                responses[-1].result(LIMIT_S)
        assert visits.value() == 20 * number
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


def test_a_timer_that_is_due_immediately_is_no_error(island: testing.LocalIsland) -> None:
    """uvloop returns another kind of handle for it."""
    client = island._client

    async def twice() -> None:
        for _ in range(2):
            client._calls.not_before = client._loop.time() + 0.0002
            client._set_timer()

    asyncio.run_coroutine_threadsafe(twice(), client._loop).result(LIMIT_S)


@paxos_ray.replicated
class Forgetful:
    def __init__(self) -> None:
        self.calls: list[int] = []

    def remind(self, in_ms: int) -> None:
        paxos_ray.context().after(in_ms, "call", in_ms)

    def call(self, which: int) -> None:
        if which % 20:
            raise ValueError(f"the number of 100% of {which} is lost")
        self.calls.append(which)

    def called(self) -> list[int]:
        return self.calls

    def session_ended(self, session: paxos_ray.Position) -> None:
        raise RuntimeError("nobody says goodbye")


@paxos_ray.replicated
class Clocks:
    def __init__(self) -> None:
        self.rung: list[tuple[str, int]] = []

    def start(self) -> None:
        paxos_ray.context().every(10, "ring", "often")
        paxos_ray.context().after(0, "ring", "now")

    def again(self, what: str) -> None:
        if (what, paxos_ray.context().stamp) not in self.rung:  # each call saves the whole state
            self.ring(what)
        paxos_ray.context().after(0, "again", what)

    def ring(self, what: str) -> None:
        self.rung.append((what, paxos_ray.context().stamp))

    def history(self) -> list[tuple[str, int]]:
        return self.rung


@pytest.mark.slow
def test_an_overdue_timer_delays_no_other_timer(island: testing.LocalIsland) -> None:
    rung = [("now", 0), ("often", 10), ("often", 20), ("often", 30)]
    clocks = island.deploy("clocks", Clocks)
    clocks.start()
    island.advance(35)
    assert clocks.history() == rung
    with testing.twice(Clocks) as copies:
        copies.start()
        copies.advance(35)
        assert copies.history() == rung


@pytest.mark.slow
def test_time_passes_though_something_is_always_due(island: testing.LocalIsland) -> None:
    clocks = island.deploy("clocks", Clocks)
    clocks.again("ring")
    island.advance(100)
    assert 5 < len({stamp for _, stamp in clocks.history()}) < 20


async def _waiting_take(jobs: paxos_ray.Queue) -> asyncio.Task[Any]:
    """A task that waits for an item, and whose request got a response."""
    waiting = asyncio.create_task(jobs.take_async())
    while not await jobs.waiters.remote():
        pass
    return waiting


async def _give_up(waiting: asyncio.Task[Any]) -> None:
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting


def test_a_waiting_request_is_withdrawn_before_the_next_call(island: testing.LocalIsland) -> None:
    jobs = island.queue("jobs")

    async def give_up() -> None:
        for number in range(20):
            waiting = await _waiting_take(jobs)
            with stopped_client():
                await _give_up(waiting)
                jobs.offer.remote(number)
                cleared = jobs.clear.remote()
            assert await cleared == 1

    asyncio.run(give_up())


@pytest.mark.parametrize("answered", [True, False])
def test_an_item_that_nobody_got_had_no_attempt(
    island: testing.LocalIsland, answered: bool
) -> None:
    jobs = island.queue("jobs", attempts=1)

    async def give_up_too_late() -> None:
        waiting = await _waiting_take(jobs)
        jobs.put("late")  # the task does not learn that it has this one
        await _give_up(waiting)

    async def give_up_unanswered() -> None:
        with stopped_client():
            waiting = asyncio.create_task(jobs.take_async())
            await asyncio.sleep(0)
            await _give_up(waiting)
            put = jobs.offer.remote("late")  # before the request can be withdrawn
        await put

    asyncio.run(give_up_too_late() if answered else give_up_unanswered())
    until(lambda: jobs.taken() == 0)
    assert jobs.dead() == []
    taken = jobs.take(timeout_s=LIMIT_S)
    assert taken.attempts == 1
    jobs.untake(taken.delivery)
    assert jobs.take(timeout_s=LIMIT_S).attempts == 1


def test_the_traceback_of_a_method_has_its_file_and_nothing_else(
    island: testing.LocalIsland,
) -> None:
    forgetful = island.deploy("forgetful", Forgetful)
    with pytest.raises(ValueError, match="is lost") as raised:
        forgetful.call(Forgetful.call, 1).result(LIMIT_S)
    assert __file__ in str(raised.value.__cause__)
    forgetful.remind(1)
    try:
        raise KeyError("of the test")
    except KeyError:
        with pytest.warns(testing.UnheardError) as warned:
            island.advance(1)
    assert "of the test" not in str(warned[0].message)


def test_an_error_that_nobody_gets_is_a_warning(island: testing.LocalIsland) -> None:
    forgetful = island.deploy("forgetful", Forgetful)
    for in_ms in (10, 20, 30, 40):
        forgetful.remind(in_ms)
    with pytest.warns(testing.UnheardError, match=r"100% of \d+ is lost") as warned:
        island.advance(35)
    assert [each.filename for each in warned] == [__file__] * 2
    island.advance(10)
    assert forgetful.called() == [20, 40]
    with pytest.warns(testing.UnheardError, match="nobody says goodbye") as warned:
        island.end_session()
    assert [each.filename for each in warned] == [__file__]


def test_a_session_is_kept_while_its_client_waits_to_hear_of_it(
    island: testing.LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_session = island._server.open

    def open_and_advance() -> bytes:
        answer = open_session()
        island.advance(3_600_000)
        return answer

    monkeypatch.setattr(island._server, "open", open_and_advance)
    assert island.another_client().counter("visits").increment(1) == 1
