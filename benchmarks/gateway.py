"""Compares a gateway's client, over TLS on loopback, with a client on a node or of a folder."""

import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from tests.support.gateways import SECRET, Gateways

CALLS_PER_TRIAL = 300
PIPELINED_PER_TRIAL = 20_000

FIRST_RESULT = """
import sys, paxos_ray
print(paxos_ray.attach("shop", address=sys.argv[1]).actors("tallies")[0].add(), flush=True)
"""

Trial = Callable[[], float]


class Tally:
    """A durable actor with the cheapest possible write."""

    total = 0

    def add(self) -> int:
        """Count a call."""
        self.total += 1
        return self.total


def measure(console: Console, trials: int) -> Report:
    """Run the benchmark on an embedded island, and then in a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".") as name, Gateways(Path(name).resolve()) as gateways:
        with report.part(console, "first result"):
            _add_first_result(report, trials, gateways)
        with local_ray(), report.part(console, "calls"):
            _add_calls(report, trials, gateways)
    return report


def _add_first_result(report: Report, trials: int, gateways: Gateways) -> None:
    folder = gateways.folder / "state"
    island = paxos_ray.embed("shop", storage=folder, secret=SECRET)
    try:
        island.actors("tallies", Tally)
        gateway = gateways.start("--address", folder)
        sides = (partial(_first_result_ms, str(address)) for address in (gateway.url, folder))
        _compare(report, "gateway.first_result_over_folder", trials, *sides)
        gateway.process.kill()
    finally:
        island.shutdown()


def _add_calls(report: Report, trials: int, gateways: Gateways) -> None:
    on_node = paxos_ray.launch("shop", CITIZENS, secret=SECRET, progress=False)
    on_node.actors("tallies", Tally, hosts=1)
    gateway = gateways.start("--address", ray.get_runtime_context().gcs_address)
    islands = paxos_ray.attach("shop", address=gateway.url, secret=SECRET), on_node
    calls: dict[str, list[Any]] = {
        "increment": [island.counter("sold").increment for island in islands],
        "actor_call": [island.actors("tallies")[0].add for island in islands],
    }
    for kind, methods in calls.items():
        sides = (partial(_median_ms, method) for method in methods)
        _compare(report, f"gateway.{kind}_over_node", trials, *sides)
        sides = (partial(_pipelined_per_s, method) for method in methods)
        _compare(report, f"gateway.pipelined_{kind}_over_node", trials, *sides)


def _compare(report: Report, key: str, trials: int, through: Trial, direct: Trial) -> None:
    """Alternate between the two sides, so that both see the same load on the machine."""
    _warm_up, *pairs = [(through(), direct()) for _ in range(1 + trials)]
    report.figures[key] = [ours / baseline for ours, baseline in pairs]
    report.details[f"{key}.gateway"] = median(ours for ours, _ in pairs)
    report.details[f"{key}.baseline"] = median(baseline for _, baseline in pairs)


def _first_result_ms(address: str) -> float:
    """Return the time from starting a new process until it prints its first result."""
    command = sys.executable, "-c", FIRST_RESULT, address
    variables = os.environ | {"PAXOS_RAY_SECRET": SECRET}
    began = perf_counter()
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        int(process.stdout.readline())
        return 1e3 * (perf_counter() - began)


def _median_ms(method: Any) -> float:
    times_s = []
    for _ in range(CALLS_PER_TRIAL):
        began = perf_counter()
        method()
        times_s.append(perf_counter() - began)
    return 1e3 * median(times_s)


def _pipelined_per_s(method: Any) -> float:
    began = perf_counter()
    for response in [method.remote() for _ in range(PIPELINED_PER_TRIAL)]:
        response.result()
    return PIPELINED_PER_TRIAL / (perf_counter() - began)
