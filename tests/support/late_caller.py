"""Keeps a response from arriving before its caller has suspended.

Awaiting a response that has already arrived does not suspend. On a busy machine, a task can
therefore finish a whole call in its first step.
"""

import asyncio
import threading
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from paxos_ray.client.event_loop import shared_loop
from tests.support.soon import SOON_S


@contextmanager
def stopped_client() -> Iterator[None]:
    """Block the client's loop, so that calls are neither sent nor completed."""
    stopped, resumed = threading.Event(), threading.Event()
    shared_loop().call_soon_threadsafe(lambda: (stopped.set(), resumed.wait(SOON_S)))
    assert stopped.wait(SOON_S)
    try:
        yield
    finally:
        resumed.set()


async def suspended[T](call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Return a task that has made its request, but has not read the response."""
    with stopped_client():
        task = asyncio.create_task(call)
        await asyncio.sleep(0)
    return task
