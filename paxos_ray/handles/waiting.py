"""Calls that wait, written once for threads and coroutines: as a generator that yields what to wait
for. `wait` performs these steps in a thread, `wait_async` in a coroutine.

`timeout_s` limits how long a call waits for something to become free. The island's answer to the
call itself always gets at least `client.live_iterator.ANSWER_S`; otherwise a call with little time
left could report failure though it succeeded.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from typing import Any, NamedTuple, TypeVar

from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.live_iterator import at_least_answer_time, limit_of
from paxos_ray.client.response import Response
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.handles.standard import Call
from paxos_ray.handles.watch import Watch
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import IslandError, IslandShutDown, Overloaded, TimedOut

T = TypeVar("T")


class NotSent(TimedOut):
    """The time limit passed before the call could be sent. Nothing has happened."""


class Step(NamedTuple):
    """Something to wait for: in a thread by calling `thread` with these arguments, in a coroutine
    by awaiting the result of `coroutine`."""

    thread: Callable[..., Any]
    coroutine: Callable[..., Awaitable[Any]]
    arguments: tuple[Any, ...]


class Clock:
    """The remaining part of `timeout_s`."""

    def __init__(self, timeout_s: Duration | None) -> None:
        limit_s = limit_of(timeout_s)
        self._deadline = None if limit_s is None else time.monotonic() + limit_s

    def left_s(self) -> float | None:
        """The time left, in seconds; None: no limit."""
        return None if self._deadline is None else max(0.0, self._deadline - time.monotonic())

    def answer_s(self) -> float | None:
        """How long to wait for an answer."""
        return at_least_answer_time(self.left_s())


Steps = Generator[Step | None, Any, T]
"""Yields steps, and gets their results. For None, it gets the clock."""


def wait(steps: Steps[T], timeout_s: Duration | None) -> T:
    """Perform the steps in this thread, and return the generator's result. Errors of a step are
    raised in the generator: `TimedOut` when the time is up, and also others, such as
    `KeyboardInterrupt`."""
    clock = Clock(timeout_s)
    try:
        step = next(steps)
        while True:
            try:
                told = clock if step is None else step.thread(*step.arguments)
            except BaseException as error:  # noqa: BLE001 - the generator handles it
                step = steps.throw(error)
            else:
                step = steps.send(told)
    except StopIteration as done:
        value: T = done.value
        return value


async def wait_async(steps: Steps[T], timeout_s: Duration | None) -> T:
    """Async version of `wait`. If the task is cancelled, that is raised in the generator too."""
    clock = Clock(timeout_s)
    try:
        step = next(steps)
        while True:
            try:
                told = clock if step is None else await step.coroutine(*step.arguments)
            except BaseException as error:  # noqa: BLE001 - the generator handles it
                step = steps.throw(error)
            else:
                step = steps.send(told)
    except StopIteration as done:
        value: T = done.value
        return value


def has_time() -> Steps[bool]:
    """Whether any of `timeout_s` is left."""
    clock: Clock = yield None
    return clock.left_s() != 0


def send(call: Call[Any, Any], *arguments: Any) -> Steps[Response[Any]]:
    """Make a call, and return its response. Raises `NotSent`."""
    clock, references = (yield None), call.references
    if references.among(arguments, {}):
        left_s = clock.left_s()
        limit_s = None if left_s is None else max(left_s, MAX_LOOP_BLOCK_S)
        resolve = references.resolved, references.resolved_async
        try:
            arguments, _ = yield Step(*resolve, (arguments, {}, limit_s))
        except ArgumentFailed as failed:
            raise failed.error from None
        except TimeoutError:
            what = "an argument is an ObjectRef whose value was not ready in time"
            raise NotSent(f"{what}; the call was not made") from None
    limit_s = clock.answer_s()
    until = None if limit_s is None else time.monotonic() + limit_s
    limited = call if call.patience_s == limit_s else call.options(timeout_s=limit_s)
    try:
        response: Response[Any] = yield Step(limited.remote, limited.submit, arguments)
    except Overloaded as error:
        if until is None or time.monotonic() < until:
            raise
        raise NotSent(f"the call was not made in time: {error}") from None
    except TimedOut as error:  # it is not known whether all citizens know the method
        raise NotSent(str(error)) from None
    return response


def answer_to(response: Response[Any]) -> Steps[Any]:
    """Wait for the answer to a call, at least for `ANSWER_S` if necessary."""
    clock = yield None
    return (yield Step(response.result, partial(_result, response), (clock.answer_s(),)))


async def _result(response: Response[T], limit_s: float | None) -> T:
    """Async version of `Response.result`."""
    try:
        async with asyncio.timeout(limit_s):
            return await response
    except TimeoutError as error:
        if isinstance(error, IslandError):
            raise
        raise TimedOut("no result in time; the call goes on") from None


def ask(call: Call[Any, Any], *arguments: Any) -> Steps[Any]:
    """Make a call and wait for its answer."""
    response = yield from send(call, *arguments)
    return (yield from answer_to(response))


def next_change(watch: Watch, on_its_way: bool = False) -> Steps[Change]:
    """Wait for the next change. If it is known to be `on_its_way`, wait at least for
    `ANSWER_S`."""
    clock = yield None
    limit_s = clock.answer_s() if on_its_way else clock.left_s()
    change: Change | None = yield Step(watch.next, watch.anext, (limit_s,))
    if change is None:
        raise IslandShutDown("the island was shut down")
    return change
