"""Measures the accuracy, utilization and overhead of limits on runs and steps."""

import asyncio
import os
import signal
import time
from bisect import bisect_left
from functools import partial
from itertools import accumulate, count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from rich.console import Console

import paxos_ray
from benchmarks.actors import compare, failover_ms
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from paxos_ray import Limit, step

AT_ONCE, PER_MINUTE, STEP_S = 20, 3_000, 0.1
RUNS, CHAIN, FEW, SAMPLES = 200, 300, 100, 50
KILL_INTERVAL_S = 8.0
LIMITS = {"once": Limit(at_once=AT_ONCE), "both": Limit(at_once=AT_ONCE, per_minute=PER_MINUTE)}

_keys = count()


async def work(trace: Path) -> None:
    """Write a line to the trace at the start and at the end of the step."""
    with trace.open("a", buffering=1) as file:
        print(os.getpid(), time.time(), 1, file=file)
        await asyncio.sleep(STEP_S)
        print(os.getpid(), time.time(), -1, file=file)


class Job:
    """The workflows that are measured."""

    def increment(self, amount: int) -> int:
        """An ordinary method, for `failover_ms`."""
        return amount

    @paxos_ray.workflow
    async def chain(self, steps: int, limit: str | None, function: Any, *args: Any) -> None:
        """Run the steps sequentially."""
        for _ in range(steps):
            await step.options(limit=limit)(function, *args)

    @paxos_ray.workflow
    async def wait(self) -> None:
        """Wait for a signal."""
        await paxos_ray.context().receive("go")


def measure(console: Console, trials: int, queued: int) -> Report:
    """Run the benchmark on a stored island in a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        folder = Path(name).resolve()
        island = paxos_ray.launch("limits", CITIZENS, storage=folder / "island", progress=False)
        jobs = island.actors("jobs", Job, limits=LIMITS)
        with report.part(console, "a limit with spare capacity"):
            limited = {"step": partial(step_ms, jobs, "both")}
            compare(
                report,
                min(trials, 5),
                partial(step_ms, jobs, None),
                "over_free",
                limited,
                "limits",
            )
        with report.part(console, "a full limit"):
            report.figures["limits.use"] = [use(jobs, folder / f"use {n}") for n in range(trials)]
        with report.part(console, "four hosts under kills"):
            jobs.scale(4)
            _under_kills(report, jobs, folder / "kills")
        island.retire("jobs")
        with report.part(console, "queued runs"):
            _queued(report, trials, island, queued)
    return report


def step_ms(jobs: Any, limit: str | None) -> float:
    """Return the latency of an empty step under the given limit."""
    began = time.perf_counter()
    jobs[next(_keys)].chain(CHAIN, limit, int)
    return 1e3 * (time.perf_counter() - began) / CHAIN


def _read(trace: Path) -> list[tuple[float, int, int]]:
    """Return each line's time, change in the number of running steps, and process ID."""
    lines = map(str.split, trace.read_text().splitlines())
    return sorted((float(at), int(change), int(pid)) for pid, at, change in lines)


def use(jobs: Any, trace: Path) -> float:
    """Return the mean number of running steps as a fraction of the limit, while others wait."""
    for each in [jobs[next(_keys)].chain.remote(10, "once", work, trace) for _ in range(RUNS)]:
        each.result()
    lines = _read(trace)
    levels = list(accumulate(change for _, change, _ in lines))
    first, last = 2 * RUNS, len(lines) - 2 * RUNS  # all runs have started and none has finished
    busy_s = sum(levels[n] * (lines[n + 1][0] - lines[n][0]) for n in range(first, last))
    return busy_s / (lines[last][0] - lines[first][0]) / AT_ONCE


def _under_kills(report: Report, jobs: Any, trace: Path) -> None:
    """Check the limits while killing hosts, with enough steps for over two minutes."""
    steps = 2 * PER_MINUTE // RUNS + 2
    responses = [jobs[next(_keys)].chain.remote(steps, "both", work, trace) for _ in range(RUNS)]
    killed: dict[int, float] = {}
    while not all(each.done() for each in responses):
        time.sleep(KILL_INTERVAL_S)
        pids = [host.pid for host in jobs.status().hosts if host.slots]
        pid = pids[len(killed) % len(pids)]
        os.kill(pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
        killed[pid] = time.time()
    for each in responses:
        each.result()
    lines = _read(trace)
    starts = [at for at, change, _ in lines if change > 0]
    ends = [
        (at, -sum(line[1] for line in lines if line[2] == pid), pid) for pid, at in killed.items()
    ]
    at_once = max(accumulate(change for _, change, _ in sorted(lines + ends)))
    per_minute = max(bisect_left(starts, at + 60) - index for index, at in enumerate(starts))
    report.figures["limits.at_once_over_limit"] = at_once / AT_ONCE
    report.figures["limits.per_minute_over_limit"] = per_minute / PER_MINUTE
    report.details["limits.most_in_a_minute"] = per_minute  # the ratio is printed rounded
    report.details["limits.kills"] = len(killed)


class QueuedRuns:
    """A group in which one run waits for a signal, and all others are queued behind it."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.jobs = island.actors("queued", Job, max_runs=1)

    def add(self, runs: int) -> None:
        """Start this many runs."""
        for response in [self.jobs[next(_keys)].wait.send.remote() for _ in range(runs)]:
            response.result()
        while self.jobs.status().waiting:
            time.sleep(0.2)

    def next_run_ms(self) -> float:
        """Return the time from the signal that ends a run until the next has started and waits."""
        jobs, times_s = self.jobs, []
        for _ in range(SAMPLES):
            (run,) = jobs.runs("waiting")
            began = time.perf_counter()
            jobs.run(run.key, run.id).signal("go")
            while [each.id for each in jobs.runs("waiting")] in ([], [run.id]):
                pass
            times_s.append(time.perf_counter() - began)
        self.add(SAMPLES)
        return 1e3 * median(times_s)


def _queued(report: Report, trials: int, island: paxos_ray.Island, many: int) -> None:
    queue = QueuedRuns(island)
    without_ms = median(failover_ms(queue.jobs) for _ in range(trials))
    queue.add(FEW + SAMPLES // 2)
    few_ms = median(queue.next_run_ms() for _ in range(trials))
    queue.add(many - FEW)
    ratios = [queue.next_run_ms() / few_ms for _ in range(trials)]
    report.figures["limits.run_many_over_few"] = ratios
    report.details["limits.run.baseline"] = few_ms
    ratios = [failover_ms(queue.jobs) / without_ms for _ in range(trials)]
    report.figures["limits.failover_over_none"] = ratios
    report.details["limits.failover.baseline"] = without_ms
