"""Calls that the client's loop makes for a caller that is busy or has stopped waiting."""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.response import Response
from paxos_ray.handles.grants import GrantCall
from paxos_ray.handles.standard import StandardCall
from paxos_ray.machines.operations import Operation
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import (
    NoQuorum,
    Overloaded,
)

running_tasks: set[Future[object]] = set()
"""The background tasks in progress. The event loop itself does not keep them alive."""


def in_background(work: Coroutine[Any, Any, object]) -> None:
    """Run a coroutine in the background.

    Safe to call from any thread, and from the garbage collector at any time. Errors are ignored: if
    the island or the session has ended, there is nothing left to release.
    """
    task = asyncio.run_coroutine_threadsafe(work, shared_loop())
    running_tasks.add(task)
    task.add_done_callback(running_tasks.discard)


def callers_loop() -> asyncio.AbstractEventLoop | None:
    """Return the running event loop. If it is closed, a waiting caller never resumes."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def write_first(client: Client, operation: Operation) -> Response[Any]:
    """Send a call about a grant from the client's loop, ahead of flow control and unsent writes."""
    response: Response[Any] = Response(weigh(operation))
    GrantCall(client, operation).follow(response)
    if not client.submit_first(operation, response):
        raise _closing_error(client)
    return response


def read_now(client: Client, query: Operation) -> Response[Any]:
    """Send a query from the client's loop, without waiting for capacity."""
    response: Response[Any] = Response(weigh(query))
    if not client.submit(query, response, is_query=True):
        raise _closing_error(client)
    return response


def _closing_error(client: Client) -> Exception:
    assert client.closed_by is not None
    return client.closed_by.with_traceback(None)


async def await_answer[T](response: Response[T]) -> T:
    """Return the call's result, continuing to wait while the island has no majority."""
    while True:
        try:
            return await response
        except NoQuorum:
            continue


async def call_until_answered[T](call: StandardCall[Any, T], *arguments: Any) -> T:
    """Make a call, retrying until the island accepts it and returns a result."""
    backoff = Backoff(first_s=0.02, max_s=0.5)
    while True:
        try:
            response = await call.submit(*arguments)
        except Overloaded:  # also raised for waiting calls while there is no majority
            await asyncio.sleep(backoff.next_s())
        else:
            return await await_answer(response)
