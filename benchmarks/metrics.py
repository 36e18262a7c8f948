"""Measures the effect of metrics on maximum write throughput."""

import os
from statistics import median

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, INCREMENTS, CheckedCounter, local_ray, rate
from benchmarks.report import Report
from paxos_ray.coordinator.maintenance.metrics import VARIABLE


def measure(console: Console, trials: int) -> Report:
    """Compare pipelined increments with and without metrics.

    Each trial starts new clusters, because the setting is read from their environment.
    """
    report, ratios = Report(), []
    for trial in range(1, trials + 1):
        console.print(f"metrics: trial {trial} of {trials}", highlight=False)
        order = ("0", "1") if trial % 2 else ("1", "0")
        found = {value: _rate(value) for value in order}
        ratios.append(found["1"] / found["0"])
    report.figures["metrics.pipelined_over_none"] = sorted(ratios)
    return report


def _rate(variable: str) -> float:
    """Return increments per second with the environment variable set to the given value."""
    os.environ[VARIABLE] = variable
    with local_ray():
        island = paxos_ray.launch("metrics", CITIZENS, progress=False)
        checked = CheckedCounter(island)
        rates = [rate(checked.pipeline, INCREMENTS) for _ in range(5)]
        island.shutdown()
    return median(rates[1:])
