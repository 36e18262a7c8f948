"""Runs a test with a `LeaderQueue` in an event loop, and adds calls to it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue


def within_a_loop(test: Callable[[LeaderQueue], Awaitable[None]]) -> Callable[[], None]:
    async def run() -> None:
        await test(LeaderQueue())

    def synchronous() -> None:
        asyncio.run(run())

    synchronous.__name__ = test.__name__
    return synchronous


def add(queue: LeaderQueue, kind: str, payload: Any) -> asyncio.Future[Any]:
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    queue.add(kind, payload, future)
    return future
