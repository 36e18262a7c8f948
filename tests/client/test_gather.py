"""Waiting for several responses, in threads and in coroutines."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, NoQuorum, TimedOut
from paxos_ray.client.response import Response
from paxos_ray.testing import twice
from tests.machines.users import Inventory
from tests.support.soon import until

SOON_S = 30.0

Wait = Callable[..., tuple[list[Any], list[Any]]]


def some(number: int) -> list[Response[int]]:
    return [Response() for _ in range(number)]


def once_awaited(response: Response[Any], action: Callable[[], object]) -> None:
    """Call `action` in another thread, as soon as the response is waited for."""
    threading.Thread(target=lambda: until(lambda: response.is_awaited) and action()).start()


def in_a_coroutine(*args: Any, **kwargs: Any) -> Any:
    return asyncio.run(paxos_ray.wait_async(*args, **kwargs))


def gathered(*responses: Any, timeout_s: float = SOON_S, **kwargs: Any) -> Any:
    return paxos_ray.gather(*responses, **kwargs).result(timeout_s)


def gathered_in_a_coroutine(*responses: Any, timeout_s: float = SOON_S, **kwargs: Any) -> Any:
    async def gather() -> Any:
        async with asyncio.timeout(timeout_s):
            return await paxos_ray.gather(*responses, **kwargs)

    return asyncio.run(gather())


both_waits = pytest.mark.parametrize("wait", [paxos_ray.wait, in_a_coroutine])
both_gathers = pytest.mark.parametrize("gather", [gathered, gathered_in_a_coroutine])


@both_waits
def test_finished_responses_are_returned_in_the_order_given(wait: Wait) -> None:
    first, second, third, fourth = responses = some(4)
    third.set_result(3)
    second.set_error(ValueError("two"))
    assert wait(responses) == ([second], [first, third, fourth])
    assert wait(responses, num_returns=2) == ([second, third], [first, fourth])
    fourth.set_result(4)
    assert wait(iter(responses), num_returns=2) == ([second, third], [first, fourth])
    assert wait([]) == ([], [])


@both_waits
def test_a_timeout_is_no_error(wait: Wait) -> None:
    first, second = responses = some(2)
    assert wait(responses, timeout_s=0) == ([], [first, second])
    second.set_result(2)
    assert wait(responses, num_returns=2, timeout_s=0.01) == ([second], [first])
    assert not first._callbacks


@both_waits
def test_waiting_ends_when_enough_responses_have_arrived(wait: Wait) -> None:
    responses = some(5)

    def come() -> None:
        responses[4].set_result(4)
        responses[1].set_error(ValueError("one"))

    once_awaited(responses[-1], come)
    there, others = wait(responses, num_returns=2)
    assert there == [responses[1], responses[4]]
    assert others == [responses[0], responses[2], responses[3]]
    assert not any(response._callbacks for response in others)


@both_waits
def test_no_quorum_is_raised_if_no_other_response_can_arrive(wait: Wait) -> None:
    here, there, elsewhere = responses = some(3)

    def lack() -> None:
        here.interrupt(NoQuorum("two are missing"))
        here.interrupt(NoQuorum("two are missing"))
        there.set_result(2)

    once_awaited(elsewhere, lack)
    assert wait(responses)[0] == [there], "another island may answer"
    once_awaited(elsewhere, lambda: here.interrupt(NoQuorum("two are missing")))
    with pytest.raises(NoQuorum, match="two are missing"):
        wait(responses, num_returns=3)
    once_awaited(elsewhere, lambda: [each.set_result(1) for each in (here, elsewhere)])
    assert wait(responses, num_returns=3) == (responses, [])


@both_gathers
def test_all_results_in_the_order_given(gather: Callable[..., Any]) -> None:
    responses = some(100)

    def come() -> None:
        for number in reversed(range(100)):
            responses[number].set_result(number)

    once_awaited(responses[-1], come)
    assert gather(*responses) == list(range(100))
    assert gather() == []


@both_gathers
def test_the_first_error_is_raised_immediately(gather: Callable[..., Any]) -> None:
    first, second, third = responses = some(3)
    once_awaited(third, lambda: second.set_error(ValueError("two")))
    with pytest.raises(ValueError, match="two"):
        gather(*responses)
    assert not first._callbacks
    with pytest.raises(ValueError, match="two"):
        gather(first, paxos_ray.gather(second, third))
    once_awaited(third, lambda: [each.set_result(1) for each in (first, third)])
    one, error, other = gather(*responses, return_exceptions=True)
    assert (one, str(error), other) == (1, "two", 1)


def test_a_wait_that_is_given_up_leaves_nothing_behind() -> None:
    responses = some(3)
    whole = paxos_ray.gather(*responses)
    for _ in range(3):
        with pytest.raises(TimedOut, match="the call continues"):
            whole.result(0.001)
    assert not any(response._callbacks for response in responses)

    async def cancelled() -> None:
        for waiting in (paxos_ray.wait_async(responses), _awaited(whole)):
            task = asyncio.create_task(waiting)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert all(response._callbacks for response in responses)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert not any(response._callbacks for response in responses)

    asyncio.run(cancelled())
    assert not whole.done()
    for number, response in enumerate(responses):
        response.set_result(number)
    assert whole.done()
    assert whole.result() == [0, 1, 2]


async def _awaited(response: Response[Any]) -> Any:
    return await response


def test_many_threads_can_wait_for_the_same_responses() -> None:
    """Each thread waits for a different number of responses, which arrive meanwhile."""
    responses = some(200)
    result: list[int] = []

    def wait(number: int) -> None:
        there, _ = paxos_ray.wait(responses, num_returns=number, timeout_s=SOON_S)
        result.append(len(there))

    threads = [threading.Thread(target=wait, args=[number]) for number in range(1, 201, 10)]
    for thread in threads:
        thread.start()
    for response in responses:
        response.set_result(1)
    for thread in threads:
        thread.join(SOON_S)
    assert sorted(result) == list(range(1, 201, 10))


@pytest.mark.slow
def test_responses_from_an_object_under_test_complete_immediately() -> None:
    with twice(Inventory, "a", each=1) as stock:
        answers: list[Any] = [stock.add.remote("a"), stock.add.remote("a", 5)]
        assert paxos_ray.wait(answers) == (answers[:1], answers[1:])
        assert paxos_ray.gather(*answers).result() == [2, 7]


@pytest.mark.parametrize(
    "call",
    [
        lambda one: paxos_ray.wait(one),
        lambda one: paxos_ray.wait(5),
        lambda one: paxos_ray.wait([one, 5]),
        lambda one: paxos_ray.wait([one, one]),
        lambda one: paxos_ray.wait([one], num_returns=0),
        lambda one: paxos_ray.wait([one], num_returns=2),
        lambda one: paxos_ray.wait([one], num_returns=True),
        lambda one: paxos_ray.wait([one], timeout_s=-1),
        lambda one: asyncio.run(paxos_ray.wait_async([one], timeout_s="soon")),
        lambda one: paxos_ray.gather([one]),
        lambda one: paxos_ray.gather(one, return_exceptions=1),
    ],
)
def test_invalid_arguments_are_rejected(call: Callable[[Any], Any]) -> None:
    with pytest.raises(InvalidArgument):
        call(Response())
