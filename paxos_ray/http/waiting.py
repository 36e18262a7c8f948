"""Ends the waits of a request when its time is up, or its client has left."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Coroutine
from contextlib import aclosing, suppress
from typing import Any, TypeVar

from fastapi.responses import StreamingResponse
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from paxos_ray import TimedOut

T = TypeVar("T")


async def within(timeout_s: float, work: Awaitable[T]) -> T:
    """The result of `work`. Raises `TimedOut`, which differs from a method's own `TimeoutError`."""
    try:
        async with asyncio.timeout(timeout_s) as limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise
    raise TimedOut(f"no answer within {timeout_s:g} s")


async def while_connected(receive: Receive, work: Coroutine[Any, Any, T]) -> T:
    """The result of `work`. If the client leaves first, this raises `ClientDisconnect`."""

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
    """Server-sent events. The next one is read only when the server has taken the last, so the
    backlog of a slow client stays on the island."""

    media_type = "text/event-stream"

    def __init__(self, events: AsyncGenerator[bytes, None]) -> None:
        headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        super().__init__(events, headers=headers)
        self._events = events

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the events. Unlike its base, this notices at once that a client has left."""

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
