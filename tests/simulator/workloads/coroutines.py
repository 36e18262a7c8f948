"""Coroutines in simulated processes. They have no event loop: the virtual clock resumes them."""

import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any

from paxos_ray.machines.actors.calls import StoreCall, is_change
from tests.simulator.workloads.actor_island import Process


def drive(coroutine: Coroutine[Any, Any, None], value: object = None) -> None:
    """Run a coroutine until it waits."""
    try:
        begin = coroutine.send(value)
    except StopIteration:
        return
    begin(partial(drive, coroutine))


@types.coroutine
def until(begin: Callable[[Callable[..., None]], object]) -> Generator[Any, Any, Any]:
    """Pass a one-shot callback to `begin`, wait for it, and return its argument."""
    return (yield begin)


async def sleep(process: Process, time_ms: int) -> None:
    """Sleep in simulated time.

    Takes longer if the process is frozen, and never returns if the process dies.
    """
    await until(partial(process.after, time_ms))


async def ask[T](process: Process, operation: StoreCall[T]) -> T:
    """Implement `Ask` for a process. A change may be applied again much later."""
    is_query = not is_change(operation)

    def submit(resume: Callable[..., None]) -> None:
        def done(result: object, error: Exception | None) -> None:
            if error is None:
                resume(result)
            else:
                submit(resume)

        if is_query:
            process.read(operation, done)
        else:
            process.write(operation, 0, done)

    result: T = await until(submit)
    island = process.island
    if not is_query and island.ledger.happens("repeated operation"):
        island.clock.after(island.random.choice((1, 30, 300)), island.apply, operation)
    return result
