"""Waiting calls whose timeout is shorter than a round trip to the island. Each tries once, waits
for the response, and leaves nothing behind if it does not succeed."""

import asyncio
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import ray

from paxos_ray import Island, TimedOut, launch
from paxos_ray.client import live_iterator as feed
from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


@pytest.fixture(autouse=True)
def however_slow_the_machine_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "ANSWER_S", SOON_S)


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"at-once-{uuid.uuid4().hex[:8]}")
    yield island
    island.shutdown()


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.fixture(params=[0, 1e-9], ids=["0", "1 ns"])
def no_time(request: pytest.FixtureRequest) -> float:
    return request.param


@pytest.fixture(params=["thread", "coroutine"])
def call(request: pytest.FixtureRequest, no_time: float) -> Callable[..., Any]:
    """Return a function that calls a method with no time left, in a thread or a coroutine."""

    def call(handle: Any, method: str, *arguments: Any) -> Any:
        if request.param == "thread":
            return getattr(handle, method)(*arguments, timeout_s=no_time)
        return asyncio.run(getattr(handle, f"{method}_async")(*arguments, timeout_s=no_time))

    return call


def test_a_lock(island: Island, name: str, call: Callable[..., Any]) -> None:
    lock = island.lock(name)
    token = call(lock, "acquire")
    assert lock.holder()[0] == token  # type: ignore[index]
    with pytest.raises(TimedOut):
        call(lock, "acquire")
    assert lock.waiters() == []
    lock.release(token)
    assert lock.holder() is None


def test_a_lock_held(island: Island, name: str, no_time: float) -> None:
    lock = island.lock(name)

    async def hold() -> None:
        async with lock.held(timeout_s=no_time) as token:
            assert (await lock.holder.remote())[0] == token  # type: ignore[index]
            with pytest.raises(TimedOut):
                async with lock.held(timeout_s=no_time):
                    raise AssertionError("it is held by another")

    asyncio.run(hold())
    with lock.held(timeout_s=no_time) as token:
        assert lock.holder()[0] == token  # type: ignore[index]
        with pytest.raises(TimedOut), lock.held(timeout_s=no_time):
            raise AssertionError("it is held by another")
        assert lock.waiters() == []
    assert lock.holder() is None


def test_a_semaphore(island: Island, name: str, call: Callable[..., Any]) -> None:
    semaphore = island.semaphore(name, 3)
    assert call(semaphore, "acquire", 2)
    with pytest.raises(TimedOut):
        call(semaphore, "acquire", 2)
    assert call(semaphore, "acquire")
    assert (semaphore.available(), semaphore.waiters()) == (0, [])


def test_an_election(island: Island, name: str, call: Callable[..., Any]) -> None:
    election = island.election(name)
    term = call(election, "campaign", "a")
    with pytest.raises(TimedOut):
        call(election, "campaign", "b")
    assert election.candidates() == []
    assert election.leader()[:2] == (term, "a")  # type: ignore[index]
    election.resign(term)
    assert election.leader() is None


def test_observing_an_election(island: Island, name: str, no_time: float) -> None:
    election = island.election(name)

    async def observe() -> None:
        async with election.observe(timeout_s=no_time) as observed:
            for number in range(10):
                term = await election.campaign_async(number)
                assert await anext(observed) == (term, number)
                with pytest.raises(TimedOut):
                    await anext(observed)
                await election.resign.remote(term)
                assert await anext(observed) is None

    asyncio.run(observe())
    with election.observe(timeout_s=no_time) as observed:
        assert next(observed) is None
        for number in range(10):
            term = election.campaign(number)
            assert next(observed) == (term, number)
            with pytest.raises(TimedOut):
                next(observed)
            election.resign(term)
            assert next(observed) is None


def test_a_barrier(island: Island, name: str, call: Callable[..., Any]) -> None:
    barrier = island.barrier(name)
    with pytest.raises(TimedOut):
        call(barrier, "wait", 2)
    with pytest.raises(TimedOut):
        call(barrier, "enter", 2)
    assert barrier.waiting() == []
    other = barrier.arrive(2, stays=True)[1]
    inside = call(barrier, "enter", 2)
    with pytest.raises(TimedOut):
        call(barrier, "exit", inside)
    barrier.leave(other)
    assert call(barrier, "wait", 1) == 2
    call(barrier, "exit", call(barrier, "enter", 1))


def test_a_gate(island: Island, name: str, call: Callable[..., Any]) -> None:
    barrier = island.barrier(name)
    call(barrier, "pass_gate")
    barrier.hold()
    with pytest.raises(TimedOut):
        call(barrier, "pass_gate")
    barrier.lift()
    call(barrier, "pass_gate")


def test_a_queue(island: Island, name: str, call: Callable[..., Any]) -> None:
    queue = island.queue(name, limit=1)
    with pytest.raises(TimedOut):
        call(queue, "take")
    assert queue.waiters() == []
    call(queue, "join")
    assert call(queue, "put", "a") == 1
    with pytest.raises(TimedOut):
        call(queue, "put", "b")
    with pytest.raises(TimedOut):
        call(queue, "join")
    assert [item[1] for item in queue.peek(9)] == ["a"]
    taken = call(queue, "take")
    assert (taken.value, taken.attempts) == ("a", 1)
    with pytest.raises(TimedOut):
        call(queue, "take")
    queue.release(taken.delivery)
    with queue.taking(timeout_s=0) as taken:
        assert (taken.value, taken.attempts) == ("a", 2)
    call(queue, "join")
    assert queue.put("c", timeout_s=SOON_S) == 2


@ray.remote(num_cpus=0)
def come(when: Any) -> str:
    ray.get(when.wait.remote())
    return "value"


@ray.remote(num_cpus=0, max_concurrency=2)
class Latch:
    def __init__(self) -> None:
        self.arrived = asyncio.Event()

    async def wait(self) -> None:
        await self.arrived.wait()

    async def come(self) -> None:
        self.arrived.set()


def test_an_argument_whose_value_is_not_ready_is_not_waited_for(
    island: Island, name: str, call: Callable[..., Any]
) -> None:
    latch, queue = Latch.remote(), island.queue(name)
    reference = come.remote(latch)
    with pytest.raises(TimedOut, match="the call was not made"):
        call(queue, "put", reference)
    assert queue.size() == 0
    ray.get(latch.come.remote())
    assert ray.get(reference, timeout=SOON_S) == "value"
    call(queue, "put", reference)
    assert queue.take(timeout_s=SOON_S).value == "value"


@pytest.mark.parametrize("form", ["thread", "coroutine", "remote in a coroutine"])
def test_a_value_that_is_there_counts_as_ready_however_slowly_it_loads(
    island: Island, name: str, form: str
) -> None:
    class Slow:
        def __reduce__(self) -> Any:
            return time.sleep, (4 * MAX_LOOP_BLOCK_S,)

    queue, reference = island.queue(name), ray.put(Slow())
    assert queue.size() == 0

    async def put() -> None:
        if form == "coroutine":
            await queue.put_async(reference, timeout_s=0)
        else:
            await queue.offer.remote(reference)

    if form == "thread":
        queue.put(reference, timeout_s=0)
    else:
        asyncio.run(put())
    assert queue.take(timeout_s=SOON_S).value is None
