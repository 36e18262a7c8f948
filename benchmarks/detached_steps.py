"""Measures the cost of detached steps, and how host failures and deployments affect them."""

import os
import signal
import time
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.actors import compare
from benchmarks.bare_chain import Plain
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report

KILLS, DEPLOYMENTS, BESIDE, SAMPLES = 20, 5, 20, 10

_releases = count()


def job_class() -> type:
    """Return a new release of the benchmark's actor class."""

    def work(folder: Path) -> None:
        (folder / f"start {os.getpid()}").touch()
        while not (folder / "end").exists():
            time.sleep(0.5)

    class Job:
        release = next(_releases)

        @paxos_ray.workflow
        async def long(self, folder: Path) -> None:
            await paxos_ray.step.options(detached=True)(work, folder)

        @paxos_ray.workflow
        async def empty(self) -> None:
            await paxos_ray.step.options(detached=True)(int)

    return Job


def measure(console: Console, trials: int) -> Report:
    """Run the benchmark on a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        storage = Path(name).resolve()
        island = paxos_ray.launch("detached", CITIZENS, storage=storage, progress=False)
        with report.part(console, "detached steps"):
            add_figures(report, trials, island)
    return report


def add_figures(report: Report, trials: int, island: paxos_ray.Island) -> None:
    """Run the benchmark on the given island."""
    deploy = partial(_deploy_s, island)
    deploy()
    jobs: Any = island.actors("detached")
    empty = {"detached_step": partial(_median_s, lambda: jobs["empty"].empty())}
    compare(report, trials, partial(_median_s, _new_actor), "over_actor", empty, "workflows")
    with TemporaryDirectory() as name:
        report.figures["workflows.detached_starts"] = _starts(island, jobs, Path(name))
    with TemporaryDirectory() as name:
        folder = Path(name)
        without_s = [deploy() for _ in range(trials)]
        runs = _begin(jobs, folder, BESIDE)
        beside_s = [deploy() for _ in range(trials)]
        _end(runs, folder)
        baseline_s = median([*without_s, *(deploy() for _ in range(trials))])
    report.figures["workflows.deployment_beside_over_none"] = [s / baseline_s for s in beside_s]
    report.details["workflows.deployment.baseline"] = baseline_s
    island.retire("detached")


def _deploy_s(island: paxos_ray.Island) -> float:
    began = time.perf_counter()
    island.actors("detached", job_class(), hosts=1, progress=False)
    return time.perf_counter() - began


def _new_actor() -> None:
    actor = _PlainActor.remote()
    ray.get(actor.__ray_ready__.remote())
    ray.kill(actor)


_PlainActor: Any = ray.remote(num_cpus=0)(Plain)


def _median_s(work: Any) -> float:
    times_s = []
    for _ in range(SAMPLES):
        began = time.perf_counter()
        work()
        times_s.append(time.perf_counter() - began)
    return median(times_s)


def _begin(jobs: Any, folder: Path, steps: int) -> list[Any]:
    runs = [jobs[number].long.start(folder) for number in range(steps)]
    while len(list(folder.iterdir())) < steps:
        time.sleep(0.1)
    return runs


def _end(runs: list[Any], folder: Path) -> None:
    (folder / "end").touch()
    for run in runs:
        run.result()


def _starts(island: paxos_ray.Island, jobs: Any, folder: Path) -> int:
    (run,) = _begin(jobs, folder, 1)
    for number in range(KILLS):
        replays = len(run.history().events)
        (host,) = (each for each in jobs.status().hosts if each.slots)
        os.kill(host.pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
        while len(run.history().events) == replays:
            time.sleep(0.1)
        if number % (KILLS // DEPLOYMENTS) == 0:
            replays = len(run.history().events)
            _deploy_s(island)
            while len(run.history().events) == replays:
                time.sleep(0.1)
    _end([run], folder)
    return len(list(folder.glob("start *")))
