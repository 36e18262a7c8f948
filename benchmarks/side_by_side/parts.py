"""A process with its own Ray that runs one part, using the release in its working directory.

The arguments are the part, a directory and the `Options`. A part is a generator that yields after
each turn. Each input line starts a turn. The process prints the turn's results as JSON, or `null`
if no turns remain. Everything that this module imports must also work with release 0.13.
"""

import asyncio
import json
import os
import sys
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from secrets import token_hex
from statistics import median
from time import perf_counter
from typing import NamedTuple

import paxos_ray
from benchmarks import actor_bytes, limits, workflows
from benchmarks.actors import failover_ms
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.disk import workload
from benchmarks.disk.copied_runs import RunCopier
from benchmarks.disk.subject import Subject, seconds
from benchmarks.size.memory import Memory, shared_mib

Turns = Iterator[dict[str, float]]

_LONE_RUNS = 200

_STEP_TRIALS = 6
"""Few enough trials that their steps, plus a warm-up, stay below the rate limit."""


class Options(NamedTuple):
    """The options of `python -m benchmarks side-by-side`."""

    trials: int
    runs: int
    state_bytes: int


def _launch() -> paxos_ray.Island:
    return paxos_ray.launch("compared", CITIZENS, storage=Path("island").resolve(), progress=False)


def _step(_: Options) -> Turns:
    jobs = _launch().actors("jobs", limits.Job, limits=limits.LIMITS)
    limits.step_ms(jobs, "both")
    yield {}
    for _trial in range(_STEP_TRIALS):
        before_ms, limited_ms, after_ms = (limits.step_ms(jobs, it) for it in (None, "both", None))
        free_ms = (before_ms + after_ms) / 2
        yield {"limited_ms": limited_ms, "free_ms": free_ms, "ratio": limited_ms / free_ms}


def _lone(options: Options) -> Turns:
    jobs = _launch().actors("jobs", workflows.Job)

    async def run_ms() -> float:
        began = perf_counter()
        for _ in range(_LONE_RUNS):
            await (await jobs[token_hex(16)].chain.start_async(1))
        return 1e3 * (perf_counter() - began) / _LONE_RUNS

    asyncio.run(run_ms())  # the hosts start, and the caller uses most slots for the first time
    yield {}
    for _ in range(options.trials):
        yield {"run_ms": asyncio.run(run_ms())}


def _use(options: Options) -> Turns:
    jobs = _launch().actors("jobs", limits.Job, limits=limits.LIMITS)
    yield {}
    for trial in range(options.trials):
        yield {"utilization": limits.use(jobs, Path(f"trace {trial}").resolve())}


def _queued(options: Options) -> Turns:
    queue = limits.QueuedRuns(_launch())
    queue.add(limits.FEW + limits.SAMPLES // 2)
    yield {}
    few_ms = median(queue.next_run_ms() for _ in range(options.trials))
    yield {"few_ms": few_ms}
    queue.add(options.runs - limits.FEW)
    yield {}
    for _ in range(options.trials):
        many_ms = queue.next_run_ms()
        yield {"many_ms": many_ms, "ratio": many_ms / few_ms}


def _waiting(options: Options) -> Turns:
    jobs = _launch().actors("waiting", workflows.Job)
    yield {}
    without_ms = median(failover_ms(jobs) for _ in range(options.trials))
    yield {"without_ms": without_ms}
    workflows.start_runs(jobs, "waiting", options.runs, lambda job: job.wait.send.remote())
    yield {}
    for _ in range(options.trials):
        beside_ms = failover_ms(jobs)
        yield {"beside_ms": beside_ms, "ratio": beside_ms / without_ms}


def _states(options: Options) -> Turns:
    for _ in range(options.trials):
        disk, island = actor_bytes.disk_mb_per_s(), actor_bytes.fill_mb_per_s()
        yield {"disk_mb_per_s": disk, "island_mb_per_s": island, "ratio": CITIZENS * island / disk}


def _join(options: Options) -> Turns:
    """Fill one citizen as in `disk`, then measure a second one joining it.

    The first citizen restarts in between, so that filling it does not count.
    """
    subject, half = Subject(Path.cwd(), paxos_ray.Limits()), options.state_bytes // 2
    subject.scale(1)
    workload.write_documents(subject.accounts, workload.new_keys(half // workload.ACCOUNT_BYTES))
    workload.run_jobs(subject.accounts, 1, workload.RUN_STEPS, workload.VALUE_BYTES)
    subject.restart_s()
    RunCopier(subject.island).add(half // workload.RUN_BYTES)
    subject.restart_s()
    yield {}
    with Memory(subject.pids()) as memory:
        join_s = seconds(partial(subject.scale, 2))
        memory.citizens = subject.pids()
        peak_mb = memory.peak_mib() * 2**20 / 1e6
        store_mb = max(map(shared_mib, memory.citizens)) * 2**20 / 1e6
    yield {"memory_mb": peak_mb, "of_object_store_mb": store_mb, "seconds": join_s}


PARTS: dict[str, Callable[[Options], Turns]] = {
    "step": _step,
    "lone": _lone,
    "use": _use,
    "queued": _queued,
    "waiting": _waiting,
    "states": _states,
    "join": _join,
}


def main() -> None:
    """Serve requests from stdin until it is closed."""
    output = sys.stdout  # `local_ray` redirects stdout
    part, directory, *numbers = sys.argv[1:]
    os.chdir(directory)
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    with local_ray():
        turns = PARTS[part](Options(*map(int, numbers)))
        print(file=output, flush=True)
        for _ in sys.stdin:
            print(json.dumps(next(turns, None)), file=output, flush=True)


if __name__ == "__main__":
    main()
