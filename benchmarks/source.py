"""Compares deploying a many-module application from source and by value, on a local Ray."""

import importlib
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from benchmarks.size.memory import of_family_mib

FEW_RELEASES = 5
REPEATS = 200
"""The number of calls or steps in one trial."""

_FUNCTIONS = 20  # in each module
_FUNCTION = '''
def price_{name:x}(count, discount={discount}):
    """The price of the article {name:x}."""
    return max(0, count * {price} - discount)
'''
_JOBS = """
from dataclasses import dataclass

import paxos_ray

RELEASE = {release}

@dataclass
class Receipt:
    release: int

def work(number):
    return Receipt(RELEASE)

class Job:
    def note(self, number):
        self.last = Receipt(number)
        return self.last

    @paxos_ray.workflow(pinned=True)
    async def serve(self):
        paxos_ray.context().emit("begun")
        for number in range(await paxos_ray.context().receive("steps")):
            receipt = await paxos_ray.step(work, number)
        return receipt.release
"""


class _Application:
    """A package in `folder` that imports all of its modules. Each release changes one module."""

    def __init__(self, island: paxos_ray.Island, folder: Path, modules: int) -> None:
        self._island = island
        self._package = folder / "warehouse"
        self._package.mkdir()
        random = Random(0)
        names = [f"part_{number}" for number in range(modules - 2)]
        for name in names:
            functions = (
                _FUNCTION.format(
                    name=random.getrandbits(48),
                    discount=random.randrange(100),
                    price=random.randrange(10_000),
                )
                for _ in range(_FUNCTIONS)
            )
            (self._package / f"{name}.py").write_text("".join(functions))
        imports = "".join(f"from warehouse import {name}\n" for name in names)
        (self._package / "__init__.py").write_text(imports)
        self.releases = 0
        self.cls: Any = None
        self.jobs: Any = None
        self._open: list[paxos_ray.Run[int]] = []

    @property
    def size_bytes(self) -> int:
        return sum(file.stat().st_size for file in self._package.glob("*.py"))

    def release(self) -> None:
        self.releases += 1
        (self._package / "jobs.py").write_text(_JOBS.format(release=self.releases))
        for cached in self._package.glob("__pycache__/jobs.*"):
            cached.unlink()
        sys.modules.pop("warehouse.jobs", None)
        self.cls = importlib.import_module("warehouse.jobs").Job
        self.jobs = self._island.actors("source", self.cls, source=True, hosts=1, progress=False)

    def begin_run(self) -> None:
        self._open.append(_begun(self.jobs[self.releases]))

    def end_runs(self) -> None:
        """Have each run take a step with its own version and finish."""
        while self._open:
            run = self._open.pop()
            run.signal("steps", 1)
            assert run.result() == run.key

    def host_mib_after(self, releases: int, console: Console) -> float:
        """Deploy up to `releases` releases and return the host's memory.

        Each release's run finishes on the next release's host.
        """
        while self.releases < releases:
            self.begin_run()
            self.release()
            self.end_runs()
            if self.releases % 25 == 0:
                console.print(f"  release {self.releases}", highlight=False)
        return of_family_mib(self.jobs.status().hosts[0].pid)


def _begun(job: Any) -> paxos_ray.Run[int]:
    run: paxos_ray.Run[int] = job.serve.start()
    next(run.follow())
    return run


def _call_s(job: Any) -> float:
    began = perf_counter()
    for number in range(REPEATS):
        job.note(number)
    return (perf_counter() - began) / REPEATS


def _step_s(job: Any) -> float:
    run = _begun(job)
    began = perf_counter()
    run.signal("steps", REPEATS)
    run.result()
    return (perf_counter() - began) / REPEATS


def _pair(time_s: Callable[[Any], float], source: Any, value: Any) -> tuple[float, float]:
    """Time both sides, in an order that cancels out drift in the machine's speed."""
    first, second, third, fourth = map(time_s, (source, value, value, source))
    return (first + fourth) / 2, (second + third) / 2


def measure(console: Console, modules: int, releases: int, trials: int) -> Report:
    """Time calls and steps in `trials` trials, then deploy `releases` releases."""
    report = Report()
    with TemporaryDirectory() as folder, local_ray():
        sys.path.insert(0, folder)  # only now, so that Ray's workers cannot import from it
        island = paxos_ray.launch("source", CITIZENS, progress=False)
        application = _Application(island, Path(folder), modules)
        application.release()
        report.details["source.application_bytes"] = application.size_bytes
        report.details["source.first_release_bytes"] = application.jobs.status().size_bytes
        with report.part(console, "calls and steps"):
            by_value = island.actors("value", application.cls, source=False, hosts=1)
            sides = application.jobs["timed"], by_value["timed"]
            for name, time_s in (("call", _call_s), ("step", _step_s)):
                _pair(time_s, *sides)  # to warm up
                pairs = [_pair(time_s, *sides) for _ in range(trials)]
                report.figures[f"source.{name}_over_value"] = [a / b for a, b in pairs]
                report.details[f"source.{name}_ms"] = median(a for a, _ in pairs) * 1e3
            island.retire("value")
        with report.part(console, "a release that changes one file"):
            application.begin_run()
            before = application.jobs.status().size_bytes
            application.release()
            growth = application.jobs.status().size_bytes - before
            application.end_runs()
            report.details["source.release_bytes"] = growth
            report.figures["source.release_over_application"] = growth / application.size_bytes
        with report.part(console, f"{releases} releases"):
            few = application.host_mib_after(FEW_RELEASES, console)
            many = application.host_mib_after(releases, console)
            report.details["source.host_mib"] = [few, many]
            report.figures["source.host_mib_growth"] = many / few
    return report
