"""Compares large values in workflows with a large map and with small values."""

import os
import signal
import time
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report

RESULT_BYTES, REFERENCE_BYTES = 200_000_000, 100_000_000

_keys = (f"values {number}" for number in count())


def make(size: int) -> bytes:
    """Return a value that no voter has stored yet."""
    return os.urandom(100) * (size // 100)


make_task = ray.remote(make)


@ray.remote
def size_task(value: bytes) -> int:
    """A task that takes a value."""
    return len(value)


def peak_mb() -> float:
    """Return this process's peak memory, including pages shared with Ray."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


class Job:
    """The workflows that are measured."""

    @paxos_ray.workflow
    async def warm_up(self) -> None:
        """Finish as soon as a host is available."""

    @paxos_ray.workflow
    async def result(self) -> int:
        """Run one step with a large result."""
        return len(await paxos_ray.step(make, RESULT_BYTES))

    @paxos_ray.workflow
    async def pipeline(self, results: int, size: int) -> None:
        """Pass results from task to task, and emit the host's memory growth.

        After each signal, emits the time that the method took to reach that point.
        """
        began = time.perf_counter()
        context = paxos_ray.context()
        produce = paxos_ray.step.options(by_reference=size == REFERENCE_BYTES)
        before_mb = await paxos_ray.step(peak_mb)
        for _ in range(results):
            await paxos_ray.step(size_task.remote, await produce(make_task.remote, size))
        context.emit(await paxos_ray.step(peak_mb) - before_mb)
        replay_s = time.perf_counter() - began
        while True:
            await context.receive("go")
            context.emit(replay_s)


def measure(console: Console, trials: int, results: int) -> Report:
    """Run the benchmark on a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        island = paxos_ray.launch("values", CITIZENS, storage=Path(name).resolve(), progress=False)
        with report.part(console, "large values"):
            add_figures(report, trials, island, results)
    return report


def add_figures(report: Report, trials: int, island: paxos_ray.Island, results: int = 50) -> None:
    """Run on a stored island. The pipelines go first, while the host's peak memory is low."""
    jobs = island.actors("values", Job, hosts=1)
    small_mb, small_ms = _pipeline(jobs, trials, results, 100)
    large_mb, large_ms = _pipeline(jobs, trials, results, REFERENCE_BYTES)
    report.figures["workflows.reference_host_mb"] = large_mb
    report.details["workflows.reference_host_mb.baseline"] = small_mb
    report.figures["workflows.reference_replay"] = large_ms["answer"] / small_ms["answer"]
    report.details["workflows.reference_replay_ms"] = large_ms
    report.details["workflows.reference_replay_ms.baseline"] = small_ms
    ratios, puts_s = [], []
    for _ in range(trials):
        began = time.perf_counter()
        island.large_map("baseline").put("value", make(RESULT_BYTES))
        between = time.perf_counter()
        jobs[next(_keys)].result()
        puts_s.append(between - began)
        ratios.append((time.perf_counter() - between) / puts_s[-1])
    report.figures["workflows.result_over_put"] = ratios
    report.details["workflows.result_over_put.baseline_s"] = puts_s
    island.large_map("baseline").clear()
    island.retire("values")


def _pipeline(jobs: Any, trials: int, results: int, size: int) -> tuple[float, dict[str, float]]:
    """Return the host's memory growth in MB, and the replay times on a new host in ms.

    The replay is timed both from the signal to its response and within the method.
    """
    run = jobs[next(_keys)].pipeline.start(results, size)
    output = (each.value for each in run.follow())
    grown_mb, answers_s, methods_s = next(output), [], []
    for _ in range(trials):
        (host,) = jobs.status().hosts
        os.kill(host.pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
        jobs[next(_keys)].warm_up()
        began = time.perf_counter()
        run.signal("go")
        methods_s.append(next(output))
        answers_s.append(time.perf_counter() - began)
    run.cancel(force=True)
    return grown_mb, {"answer": 1e3 * median(answers_s), "method": 1e3 * median(methods_s)}
