"""Lets threads and coroutines share one implementation of each blocking call.

The call is written as a generator that yields each wait as a step. `wait` runs the steps in a
thread, and `wait_async` runs them in a coroutine.

`timeout_s` limits how long a call waits for a resource to become available. The island is always
allowed at least `client.live_iterator.ANSWER_S` to respond to the call itself. Otherwise, a call
with little time left could report failure even though it succeeded.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Any, NamedTuple

from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.live_iterator import at_least_answer_time, limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.handles.standard import StandardCall
from paxos_ray.handles.watch import Watch
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import IslandError, IslandShutDown, Overloaded, TimedOut


class NotSent(TimedOut):
    """The timeout expired before the call could be sent, so the call had no effect."""


class WaitStep(NamedTuple):
    """One wait. A thread calls `thread` with the arguments; a coroutine awaits `coroutine`."""

    thread: Callable[..., Any]
    coroutine: Callable[..., Awaitable[Any]]
    arguments: tuple[Any, ...]


type Steps[T] = Generator[WaitStep | None, Any, T]
"""A generator that yields steps and receives their results. Yielding None gets the `Deadline`."""


def wait[T](steps: Steps[T], timeout_s: Duration | None) -> T:
    """Run the steps in this thread and return the generator's result.

    Any exception from a step, such as `TimedOut` or `KeyboardInterrupt`, is thrown into the
    generator.
    """
    deadline = Deadline(limit_of(timeout_s))
    try:
        step = next(steps)
        while True:
            try:
                result = deadline if step is None else step.thread(*step.arguments)
            except BaseException as error:  # noqa: BLE001 - the generator handles it
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as done:
        value: T = done.value
        return value


async def wait_async[T](steps: Steps[T], timeout_s: Duration | None) -> T:
    """Async version of `wait`. Task cancellation is also thrown into the generator."""
    deadline = Deadline(limit_of(timeout_s))
    try:
        step = next(steps)
        while True:
            try:
                result = deadline if step is None else await step.coroutine(*step.arguments)
            except BaseException as error:  # noqa: BLE001 - the generator handles it
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as done:
        value: T = done.value
        return value


def has_time() -> Steps[bool]:
    """Return whether `timeout_s` has not yet expired."""
    deadline: Deadline = yield None
    return not deadline.expired


def send(call: StandardCall[Any, Any], *arguments: Any) -> Steps[Response[Any]]:
    """Make a call and return its response. Raises `NotSent`."""
    deadline, references = (yield None), call.references
    if references.among(arguments, {}):
        left_s = deadline.timeout_s()
        limit_s = None if left_s is None else max(left_s, MAX_LOOP_BLOCK_S)
        resolve = references.resolved, references.resolved_async
        try:
            arguments, _ = yield WaitStep(*resolve, (arguments, {}, limit_s))
        except ArgumentFailed as failed:
            raise failed.error from None
        except TimeoutError:
            problem = "an argument is an ObjectRef whose value was not ready in time"
            raise NotSent(f"{problem}; the call was not made") from None
    limit_s = _answer_timeout_s(deadline)
    send_by = Deadline(limit_s)
    limited = call if call.patience_s == limit_s else call.options(timeout_s=limit_s)
    try:
        response: Response[Any] = yield WaitStep(limited.remote, limited.submit, arguments)
    except Overloaded as error:
        if not send_by.expired:
            raise
        raise NotSent(f"the call was not made in time: {error}") from None
    except TimedOut as error:  # could not confirm that all citizens support the method
        raise NotSent(str(error)) from None
    return response


def answer_to(response: Response[Any]) -> Steps[Any]:
    """Wait for a call's result, allowing at least `ANSWER_S`."""
    deadline = yield None
    limit_s = _answer_timeout_s(deadline)
    return (yield WaitStep(response.result, partial(_result, response), (limit_s,)))


def _answer_timeout_s(deadline: Deadline) -> float | None:
    """Return the timeout for a response: the remaining time, but at least `ANSWER_S`."""
    return at_least_answer_time(deadline.timeout_s())


async def _result[T](response: Response[T], limit_s: float | None) -> T:
    """Async version of `Response.result`."""
    try:
        async with asyncio.timeout(limit_s):
            return await response
    except TimeoutError as error:
        if isinstance(error, IslandError):
            raise
        raise timed_out("no result in time; the call is still in progress") from None


def ask(call: StandardCall[Any, Any], *arguments: Any) -> Steps[Any]:
    """Make a call and wait for its result."""
    response = yield from send(call, *arguments)
    return (yield from answer_to(response))


def next_change(watch: Watch, on_its_way: bool = False) -> Steps[Change]:
    """Wait for the next change.

    Set `on_its_way` if a change is known to be coming, to allow at least `ANSWER_S` for it.
    """
    deadline = yield None
    limit_s = _answer_timeout_s(deadline) if on_its_way else deadline.timeout_s()
    change: Change | None = yield WaitStep(watch.next, watch.anext, (limit_s,))
    if change is None:
        raise IslandShutDown("the island was shut down")
    return change


keep_names(__name__)
