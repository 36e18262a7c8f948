"""Stops waiting when a request times out or its client disconnects."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Coroutine
from contextlib import aclosing, suppress
from typing import Any

from fastapi.responses import StreamingResponse
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from paxos_ray import TimedOut


async def within[T](timeout_s: float, work: Awaitable[T]) -> T:
    """Await `work`. Raises `TimedOut`, which is distinct from a method's `TimeoutError`."""
    try:
        async with asyncio.timeout(timeout_s) as limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise
    raise TimedOut(f"no answer within {timeout_s:g} s")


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
