"""Waits for the processes of killed actors to exit.

`ray.kill` releases an actor's name and fails its calls before its process exits. Until then, the
process can still create named actors. Ray reserves their names forever, even if it never starts
them.
"""

import asyncio
import contextlib
import time
from collections.abc import Collection
from typing import Any

from ray.exceptions import RayError

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.transport import ray_client
from paxos_ray.transport.probes import process_answers
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import actor_record

EXIT_TIMEOUT_S = 2.0
"""A process that has not exited by this time is suspended, or its node is unreachable."""

_RAY_CLIENT_PAUSE_S = 0.5
_POLL_INTERVAL_S = 0.01


def await_exit(actors: Collection[Any]) -> None:
    """Wait up to `EXIT_TIMEOUT_S` for the processes of killed actors to exit."""
    if actors and ray_client.is_connected():  # Ray Client cannot reach the processes
        time.sleep(_RAY_CLIENT_PAUSE_S)
        return
    exits = [asyncio.run_coroutine_threadsafe(_await_exit(each), shared_loop()) for each in actors]
    for each in exits:
        call_ray(each.result)


def has_had_process(actor: Any) -> bool:
    """Return whether Ray ever assigned this actor a process, or False if that is unknown."""
    if ray_client.is_connected():
        return False
    record = asyncio.run_coroutine_threadsafe(actor_record(actor), shared_loop())
    try:
        return call_ray(record.result).address is not None
    except RayError, KeyError:  # Ray may have dropped its record
        return False


async def _await_exit(actor: Any) -> None:
    with contextlib.suppress(TimeoutError, RayError, KeyError):  # Ray may have dropped its record
        async with asyncio.timeout(EXIT_TIMEOUT_S):
            address = (await actor_record(actor)).address
            while address and await process_answers(address, EXIT_TIMEOUT_S):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_INTERVAL_S)
