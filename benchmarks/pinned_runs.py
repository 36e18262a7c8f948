"""Benchmarks runs that are pinned to earlier code, across many releases on a local Ray."""

import pickle
from statistics import median
from time import perf_counter, sleep
from typing import Any

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from benchmarks.size.memory import of_family_mib
from paxos_ray.machines.actors.calls import Store
from paxos_ray.transport.ray_calls import names

FEW_RELEASES = 5
STEPS = 500
TRIALS = 15

_ISLAND = "pinned"
_SETTLE_S = 5.0  # time for replaced hosts to exit


def job_class(release: int) -> type[object]:
    """Return the actor class for a release."""

    def work(number: int) -> int:
        return release

    class Job:
        @paxos_ray.workflow(pinned=True)
        async def serve(self) -> None:
            """Run the number of steps that each signal requests."""
            context = paxos_ray.context()
            while steps := await context.receive("steps"):
                for number in range(steps):
                    assert await paxos_ray.step(work, number) == release
                context.emit(steps)

    return Job


class _Service:
    """A single-host group that starts a run for each release."""

    def __init__(self, island: paxos_ray.Island, console: Console) -> None:
        self._island = island
        self._console = console
        self.jobs: Any = None
        self.releases = 0
        self.runs: list[paxos_ray.Run[None]] = []

    def release(self, until: int, keeps_runs: bool) -> None:
        """Deploy releases up to number `until`.

        Unless `keeps_runs` is true, each run finishes on the next release's host and is deleted.
        """
        while self.releases < until:
            self.releases += 1
            if self.releases % 25 == 0:
                self._console.print(f"  release {self.releases}", highlight=False)
            self.jobs = self._island.actors("jobs", job_class(self.releases), hosts=1)
            if not keeps_runs:
                self.end_runs()
            self.runs.append(self.jobs[self.releases].serve.start())
            self.time_s(self.runs[-1], steps=1)

    def end_runs(self) -> None:
        for run in self.runs:
            run.signal("steps", 0)
            run.result()
            run.delete()
            self.jobs.delete(run.key)
        self.runs = []

    def time_s(self, run: paxos_ray.Run[None], steps: int) -> float:
        outputs = run.follow(run.status().outputs)
        began = perf_counter()
        run.signal("steps", steps)
        next(outputs)
        return perf_counter() - began

    def processes(self) -> int:
        """Have each run take a step, then count the island's Ray actors."""
        for run in self.runs:
            self.time_s(run, steps=1)
        sleep(_SETTLE_S)
        return len(names(_ISLAND))

    def sizes(self) -> dict[str, float]:
        """Return memory and storage sizes. Only the current release's run should be open."""
        sleep(_SETTLE_S)
        status = self.jobs.status()
        deployment = self.jobs._ask(Store.deployment, [])  # noqa: SLF001 - size is not in a status
        return {
            "host_mib": of_family_mib(status.hosts[0].pid),
            "store_bytes": status.size_bytes,
            "deployment_bytes": len(pickle.dumps(deployment)),
        }


def measure(console: Console, versions: int, releases: int) -> Report:
    """Keep runs open on `versions` versions, then continue to `releases` releases."""
    report = Report()
    with local_ray():
        service = _Service(paxos_ray.launch(_ISLAND, CITIZENS, progress=False), console)
        service.release(FEW_RELEASES, keeps_runs=False)
        few = service.sizes()
        with report.part(console, f"open runs of {versions} versions"):
            one = service.processes()
            service.release(FEW_RELEASES + versions - 1, keeps_runs=True)
            report.figures["pinned.processes"] = service.processes() / one
            oldest, newest = service.runs[0], service.runs[-1]
            pairs = [
                (service.time_s(oldest, STEPS), service.time_s(newest, STEPS))
                for _ in range(TRIALS)
            ]
            report.figures["pinned.old_step_over_current"] = [old / new for old, new in pairs]
            report.details["pinned.step_ms"] = median(new for _, new in pairs) * 1e3 / STEPS
        with report.part(console, f"{releases} releases"):
            service.release(max(releases, service.releases + 2), keeps_runs=False)
            many = service.sizes()
            report.details["pinned.after_few"] = few
            report.details["pinned.after_many"] = many
            for name in ("host_mib", "store_bytes"):
                report.figures[f"pinned.{name}_growth"] = many[name] / few[name]
    return report
