"""Compares the latency of `Run.ask` with the time from a signal to the resulting output."""

from collections.abc import Callable
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report

CALLS_PER_TRIAL = 40


class Echo:
    """Two workflows that send each value back."""

    @paxos_ray.workflow
    async def by_reply(self) -> None:
        """Reply to each request."""
        while True:
            request = await paxos_ray.context().request("echo")
            request.reply(request.value)

    @paxos_ray.workflow
    async def by_output(self) -> None:
        """Emit each signal."""
        context = paxos_ray.context()
        while True:
            context.emit(await context.receive("echo"))


def measure(console: Console, trials: int) -> Report:
    """Run the benchmark on a stored island in a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        island = paxos_ray.launch("replies", CITIZENS, storage=Path(name).resolve(), progress=False)
        with report.part(console, "replies"):
            add_figures(report, trials, island.actors("echoes", Echo, hosts=1))
    return report


def add_figures(report: Report, trials: int, echoes: Any) -> None:
    """Alternate between the two workflows, so that both see the same load on the machine."""
    asked = echoes["asked"].by_reply.start()
    signaled = echoes["signaled"].by_output.start()
    output = signaled.follow()

    def ask(value: int) -> object:
        return asked.ask("echo", value)

    def signal(value: int) -> object:
        signaled.signal("echo", value)
        return next(output).value

    _warm_up, *pairs = [(_median_ms(ask), _median_ms(signal)) for _ in range(1 + trials)]
    report.figures["workflows.ask_over_signal"] = [
        ask_ms / signal_ms for ask_ms, signal_ms in pairs
    ]
    report.details["workflows.ask_ms"] = median(ask_ms for ask_ms, _ in pairs)
    report.details["workflows.ask_ms.baseline"] = median(signal_ms for _, signal_ms in pairs)
    for run in (asked, signaled):
        run.cancel(force=True)


def _median_ms(echo: Callable[[int], object]) -> float:
    times_s = []
    for value in range(CALLS_PER_TRIAL):
        began = perf_counter()
        echoed = echo(value)
        times_s.append(perf_counter() - began)
        assert echoed == value
    return 1e3 * median(times_s)
