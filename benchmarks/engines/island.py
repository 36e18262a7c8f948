"""A stored island on a new local Ray instance, with a new actor for each run."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from secrets import token_hex
from typing import Any

from benchmarks.actors import launched
from benchmarks.counters import local_ray
from benchmarks.engines.engine import Engine, with_coroutines
from benchmarks.workflows import Job


def start(stack: ExitStack, directory: Path, keep_s: float) -> Engine:
    """Launch the island, which stops when `stack` is closed."""
    stack.enter_context(local_ray())
    island = stack.enter_context(launched("engines", storage=directory))
    jobs: Any = island.actors("jobs", Job, keep_runs_s=keep_s)

    async def run(steps: int) -> None:
        await (await jobs[token_hex(16)].chain.start_async(steps))

    return Engine(
        execute=with_coroutines(stack.enter_context(asyncio.Runner()), run),
        count_expired=lambda: jobs.status().retention["keep_runs_s"].deleted,
        citizens=[citizen.pid for citizen in island.status().citizens if citizen.pid],
    )
