"""Keys for an agent's steps, and the environment in which the steps run."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future
from hashlib import blake2b
from typing import Any, Final

from pydantic_ai import Agent
from pydantic_ai.durable_exec import durable_unit_scope, model_error_retry_after

import paxos_ray

MAX_RETRY_AFTER_S: Final = 3_600.0


def current[C: paxos_ray.ActorContext](kind: type[C]) -> C | None:
    """Return the caller's context if it is of this kind, or None."""
    try:
        return paxos_ray.context(kind)
    except paxos_ray.NoContext:
        return None


def key_of(*parts: str | None) -> str:
    """Return a step key.

    Keys are stored in journals, so changing the algorithm or the parts pauses open runs.
    """
    return blake2b(json.dumps(parts).encode(), digest_size=16).hexdigest()


async def in_step[T](body: Callable[[], Awaitable[T]], _watched: object = None) -> T:
    """Run Pydantic AI code as a step on a host.

    Hosts and test islands report mutations of `_watched`, as they do for any step argument.
    """
    try:
        with durable_unit_scope(), Agent.using_thread_executor(_StepThreads()):
            return await body()
    except Exception as error:
        pause_s = model_error_retry_after(error, maximum=MAX_RETRY_AFTER_S)
        if pause_s is not None:
            paxos_ray.context(paxos_ray.StepContext).retry_after(pause_s)
        raise


class _StepThreads(Executor):
    """Runs synchronous tools in the host's threads, which a cancelled run waits for."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        work = asyncio.to_thread(function, *args, **kwargs)
        return asyncio.run_coroutine_threadsafe(work, asyncio.get_running_loop())
