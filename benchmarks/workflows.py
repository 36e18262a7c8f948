"""Compares workflows on a stored island with DBOS on its default in-process SQLite.

DBOS starts its runs in a `start_workflow` loop, which blocks until each run is stored. The island's
runs are started both with the blocking `start` and with the nonblocking `remote`.
"""

import asyncio
import os
import signal
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks import detached_steps
from benchmarks.actors import compare, failover_ms, plain_ms
from benchmarks.bare_chain import Plain
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.large_put import beside_files
from benchmarks.peers.dbos import Dbos
from benchmarks.report import Report
from benchmarks.run_values import add_figures

RUNS, STEPS_EACH = 500, 10
SHORT, LONG = 500, 50_000
TASKS = AWAITING = 5_000
RECORDED = 10_000

_keys = (f"job {number}" for number in count())


def echo(number: int) -> int:
    """The step that is measured."""
    return number


def now() -> float:
    """A step that reads the clock."""
    return time.time()


@ray.remote
def task(number: int) -> int:
    """The Ray task equivalent of `echo`."""
    return number


class Job:
    """The workflows that are measured."""

    def increment(self, _: int) -> int:
        """Return the host's thread count. This is an ordinary method."""
        return threading.active_count()

    @paxos_ray.workflow
    async def chain(self, steps: int, then_sleeps: bool = False) -> None:
        """Run the steps sequentially."""
        for number in range(steps):
            await paxos_ray.step(echo, number)
        if then_sleeps:
            await paxos_ray.step(self._emit_times, 1, 3_600)

    @paxos_ray.workflow
    async def last_steps(self, steps: int) -> float:
        """Return the median latency of the last `SHORT` steps, which run sequentially, in ms.

        The earlier steps only fill the journal, so they run concurrently.
        """
        for _ in range(steps // SHORT - 1):
            await asyncio.gather(*(paxos_ray.step(echo, number) for number in range(SHORT)))
        times = [await paxos_ray.step(now) for _ in range(SHORT)]
        return 1e3 * median(after - before for before, after in pairwise(times))

    @paxos_ray.workflow
    async def tasks(self) -> None:
        """Run many Ray tasks concurrently."""
        await asyncio.gather(*(paxos_ray.step(task.remote, number) for number in range(TASKS)))

    @paxos_ray.workflow
    async def wait(self) -> None:
        """Wait for a signal."""
        await paxos_ray.context().receive("go")

    @paxos_ray.workflow
    async def tokens(self) -> None:
        """Stream output like a language model."""
        await paxos_ray.step(self._emit_times, 100, 0.02)

    async def _emit_times(self, times: int, pause_s: float) -> None:
        for _ in range(times):
            paxos_ray.context().emit(time.time())
            await asyncio.sleep(pause_s)


def measure(console: Console, trials: int, waiting: int) -> Report:
    """Run the benchmark on a new local Ray instance."""
    report = Report()
    part = partial(report.part, console)
    # Let the island stop with Ray. A clean shutdown would save state that nothing reads.
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        directory = Path(name).resolve()
        island = paxos_ray.launch(
            "workflows", CITIZENS, storage=directory / "island", progress=False
        )
        jobs = island.actors("jobs", Job)
        with part("steps, compared with DBOS"), ExitStack() as stack:
            _beside_dbos(report, trials, jobs, Dbos(stack, directory).chains_s)
        with part("Ray tasks and tokens"):
            _beside_ray(report, trials, jobs)
        with part("detached steps"):
            detached_steps.add_figures(report, trials, island)
        with part("a long run"):
            _long_run(report, jobs)
        with part("a run whose host is killed"):
            _resume(report, trials, jobs)
        island.retire("jobs")
        with part("large values"):
            add_figures(report, trials, island)
        with part("runs that wait"):
            _waiting(report, trials, island, waiting)
        with part("a large value"):
            beside_files(report, trials, island, directory)
    return report


def _seconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def _chains_s(jobs: Any, runs: int, steps: int) -> float:
    """Return the time to complete runs that are started with `remote`."""
    calls = (jobs[next(_keys)].chain.remote(steps) for _ in range(runs))
    return _seconds(lambda: [response.result() for response in list(calls)])


def _started_chains_s(jobs: Any, runs: int, steps: int) -> float:
    """Return the time to complete runs that are started in a blocking loop."""
    starts = (jobs[next(_keys)].chain.start(steps) for _ in range(runs))
    return _seconds(lambda: [run.result() for run in list(starts)])


def _beside_dbos(
    report: Report, trials: int, jobs: Any, dbos_s: Callable[[int, int], float]
) -> None:
    step_ms = {"step": lambda: 1e3 * _chains_s(jobs, 1, SHORT) / SHORT}
    compare(
        report, trials, lambda: 1e3 * dbos_s(1, SHORT) / SHORT, "over_dbos", step_ms, "workflows"
    )
    _chains_s(jobs, RUNS, STEPS_EACH)
    theirs_s = dbos_s(RUNS, STEPS_EACH)  # only once, because it is slow
    for name, chains_s in (("loop_rate", _started_chains_s), ("rate", _chains_s)):
        ours_s = [chains_s(jobs, RUNS, STEPS_EACH) for _ in range(trials)]
        report.figures[f"workflows.{name}_over_dbos"] = [theirs_s / each for each in ours_s]
        report.details[f"workflows.{name}"] = RUNS * STEPS_EACH / median(ours_s)
    report.details["workflows.rate.baseline"] = RUNS * STEPS_EACH / theirs_s


def _beside_ray(report: Report, trials: int, jobs: Any) -> None:
    def by_ray_s() -> float:
        return _seconds(lambda: ray.get([task.remote(number) for number in range(TASKS)]))

    def token_ms() -> float:
        run = jobs[next(_keys)].tokens.start()
        return 1e3 * float(median(time.time() - each.value for each in run.follow()))

    tasks = {"tasks": lambda: _seconds(jobs["tasks"].tasks)}
    compare(report, trials, by_ray_s, "over_ray", tasks, "workflows")
    remote: Any = ray.remote(num_cpus=0)
    baseline = partial(plain_ms, remote(Plain).remote())
    compare(report, trials, baseline, "over_plain", {"token": token_ms}, "workflows")


def _long_run(report: Report, jobs: Any) -> None:
    before, long, after = (jobs[next(_keys)].last_steps(steps) for steps in (SHORT, LONG, SHORT))
    report.figures["workflows.long_over_short"] = 2 * long / (before + after)
    report.details["workflows.long_step_ms"] = {"before": before, "long": long, "after": after}


def _resume(report: Report, trials: int, jobs: Any) -> None:
    run, times_s = jobs["killed"].chain.start(RECORDED, True), []
    beginnings = (each.value for each in run.follow() if not each.is_reset)
    next(beginnings)
    for _ in range(min(trials, 2)):  # after more losses, a step backs off
        owner = jobs.inspect("killed").host
        pid = next(host.pid for host in jobs.status().hosts if host.id == owner)
        killed = time.time()
        os.kill(pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
        times_s.append(next(beginnings) - killed)
        time.sleep(3)  # until there is a second host again
    run.cancel(force=True)
    report.figures["workflows.resume_s"] = times_s


def start_runs(jobs: Any, state: str, runs: int, send: Callable[[Any], Any]) -> None:
    """Call `send` on `runs` new actors and wait until that many runs are in `state`."""
    for response in [send(jobs[next(_keys)]) for _ in range(runs)]:
        response.result()
    while (status := jobs.status()).waiting or status.runs.get(state, 0) < runs:
        time.sleep(0.2)


def _waiting(report: Report, trials: int, island: paxos_ray.Island, waiting: int) -> None:
    alone = island.actors("alone", Job, hosts=1)
    start_runs(alone, "running", AWAITING, lambda job: job.chain.send.remote(0, True))
    while sum(host.steps for host in alone.activity().values()) < AWAITING:
        time.sleep(0.2)
    report.figures["workflows.awaiting_threads"] = alone[0].increment(0)
    island.retire("alone")
    jobs = island.actors("waiting", Job)
    without_ms = median(failover_ms(jobs) for _ in range(trials))
    start_runs(jobs, "waiting", waiting, lambda job: job.wait.send.remote())
    report.figures["workflows.waiting_threads"] = jobs[0].increment(0)
    ratios = [failover_ms(jobs) / without_ms for _ in range(trials)]
    report.figures["workflows.waiting_failover_over_none"] = ratios
    report.details["workflows.waiting_failover.baseline"] = without_ms
