"""The interface that every measured system offers."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from time import perf_counter
from typing import NamedTuple


class Load(NamedTuple):
    """For `seconds`, each of the `callers` starts runs of `steps` steps and waits for each one."""

    callers: int
    steps: int
    seconds: float


class Engine(NamedTuple):
    """A running system.

    Attributes:
        execute: Executes a load and returns the number of runs, once all of them have finished.
        count_expired: Returns the number of runs deleted so far. None if runs never expire.
        citizens: The process IDs of an island's citizens.
    """

    execute: Callable[[Load], int]
    count_expired: Callable[[], int] | None = None
    citizens: Sequence[int] = ()


def with_coroutines(
    runner: asyncio.Runner, run: Callable[[int], Awaitable[None]]
) -> Callable[[Load], int]:
    """Return an `Engine.execute` whose callers are coroutines that pass their steps to `run`."""

    async def call(steps: int, deadline: float) -> int:
        runs = 0
        while perf_counter() < deadline:
            await run(steps)
            runs += 1
        return runs

    async def execute(load: Load) -> int:
        deadline = perf_counter() + load.seconds
        return sum(await asyncio.gather(*(call(load.steps, deadline) for _ in range(load.callers))))

    return lambda load: runner.run(execute(load))
