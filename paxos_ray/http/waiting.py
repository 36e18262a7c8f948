"""Stops waiting when a request times out or its client disconnects.

Lets the application's `yield` dependencies exit before a request starts waiting.

FastAPI closes dependencies with `scope="function"` when the endpoint returns, and all others after
the response is sent. A request that follows or waits for a run therefore waits inside its response
object. Every other request waits inside the endpoint, because a transaction must see a call's error
even if the call is slow.
"""

import asyncio
import inspect
import logging
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from fastapi import Response
from fastapi.dependencies.models import Dependant
from fastapi.responses import StreamingResponse
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from paxos_ray import TimedOut

log = logging.getLogger("paxos_ray")


async def within[T](timeout_s: float, work: Awaitable[T]) -> T:
    """Await `work`. Raises `TimedOut`, which is distinct from a method's `TimeoutError`."""
    try:
        async with asyncio.timeout(timeout_s) as limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise
    raise TimedOut(f"no answer within {timeout_s:g} s")


class SharedCall[T]:
    """Runs a blocking function in a thread. Concurrent callers share one call, even across loops.

    Unlike an executor's thread, the daemon thread does not delay server shutdown.
    """

    def __init__(self, function: Callable[[], T]) -> None:
        self._function = function
        self._lock = threading.Lock()
        self._call: Future[T] | None = None

    async def result(self, timeout_s: float) -> T:
        """Join the running call or start one. Raises `TimedOut` or the function's error."""
        with self._lock:
            if (call := self._call) is None or call.done():
                call = Future()
                call.set_running_or_notify_cancel()  # so that no caller can cancel it
                threading.Thread(target=self._run, args=(call,), daemon=True).start()
                self._call = call
        return await within(timeout_s, asyncio.wrap_future(call))

    def _run(self, call: Future[T]) -> None:
        try:
            call.set_result(self._function())
        except Exception as error:  # noqa: BLE001 - re-raised in the callers
            call.set_exception(error)


async def while_connected[T](receive: Receive, work: Coroutine[Any, Any, T]) -> T:
    """Await `work`. Raises `ClientDisconnect` if the client disconnects first."""

    async def listen() -> None:
        while (await receive())["type"] != "http.disconnect":
            pass

    working = asyncio.create_task(work)
    tasks = [working, asyncio.create_task(listen())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            raise ClientDisconnect
        return working.result()
    finally:
        for task in tasks:
            task.cancel()


class EventStream(StreamingResponse):
    """A stream of server-sent events, with backpressure.

    Each event is read only after the server accepts the previous one, so a slow client's backlog
    stays on the island.
    """

    media_type = "text/event-stream"

    def __init__(self, events: AsyncGenerator[bytes]) -> None:
        headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        super().__init__(events, headers=headers)
        self._events = events

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the events. Unlike the base class, detect a disconnect immediately."""

        async def send_in_turn(message: Any) -> None:
            await send(message)
            await asyncio.sleep(0)  # a long backlog must not hold up other requests

        async def stream() -> None:
            async with aclosing(self._events):
                await self.stream_response(send_in_turn)

        with suppress(ClientDisconnect, OSError):
            await while_connected(receive, stream())
        if self.background is not None:
            await self.background()


class DeferredResponse(Response):
    """A deferred response, which `answer` produces after the endpoint has returned."""

    def __init__(self, answer: Callable[[], Awaitable[Response]]) -> None:
        super().__init__()
        self.raw_headers = []
        self._answer = answer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Wait for the response and send it."""
        response = await self._answer()
        response.raw_headers += self.raw_headers
        response.background = self.background
        await response(scope, receive, send)


class OpenDependencies:
    """Warns, once per router, about each dependency that stays open during a wait."""

    def __init__(self) -> None:
        self._warned: set[str] = set()

    def warn_in(self, scope: Scope) -> None:
        """Check the dependencies of a request that waits inside its response."""
        self.warn_of(_endpoint_of(scope))

    def warn_of(self, endpoint: Dependant) -> None:
        """Check the dependencies of an endpoint whose requests wait in their responses."""
        for name in self._new(_yielding(endpoint, (None, "request"))):
            log.warning(
                "the dependency %s stays open while a request follows a run or waits, so a few "
                "clients can use up a pool of database connections. Declare it with "
                'Depends(..., scope="function")',
                name,
            )

    def warn_after_timeout(self, scope: Scope) -> None:
        """Check the dependencies of a request that timed out inside its endpoint."""
        for name in self._new(_yielding(_endpoint_of(scope), (None, "request", "function"))):
            log.warning(
                "the dependency %s stayed open until a request timed out, so a few such requests "
                "can use up a pool of database connections. Make a method a workflow if it can "
                "wait behind a run, or have the login close its session before it returns",
                name,
            )

    def _new(self, names: Iterator[str]) -> Iterator[str]:
        for name in names:
            if name not in self._warned:
                self._warned.add(name)
                yield name


def _endpoint_of(scope: Scope) -> Dependant:
    """Return a request's endpoint, including the application-level dependencies."""
    # FastAPI does not copy an included route. It stores the additions separately.
    included = scope.get("fastapi", {}).get("effective_route_context")
    endpoint: Dependant = getattr(included, "dependant", None) or scope["route"].dependant
    return endpoint


def _yielding(dependant: Dependant, scopes: tuple[str | None, ...]) -> Iterator[str]:
    """Yield the names of the `yield` dependencies whose scope is in `scopes`."""
    for each in dependant.dependencies:
        function: Any = each.call
        while isinstance(function, partial):
            function = function.func
        if each.scope in scopes and _yields(function):
            yield getattr(function, "__qualname__", type(function).__qualname__)
        yield from _yielding(each, scopes)


def _yields(function: Any) -> bool:
    return any(
        inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each)
        for each in (function, inspect.unwrap(function), type(function).__call__)
    )
