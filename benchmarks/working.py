"""Compares an island with a plain Ray actor on a busy machine, with Ray's default settings.

Both sides of each comparison come from the same run.
"""

import json
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from statistics import median
from typing import Any

import ray
from ray import cloudpickle
from rich.console import Console

import paxos_ray
from benchmarks.bare_chain import Plain
from benchmarks.calm import STARTED_S, spinning
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report

BUSY = 4  # processes outside Ray
TASKS = 2
STEP_S = 0.0015  # how long a task computes between two calls
TRIAL_S = 3.0

Call = Callable[[Any], object]


def measure(console: Console, trials: int, demos: int) -> Report:
    """Measure on a new local Ray, and then run the demo."""
    results: dict[str, list[float]] = defaultdict(list)
    with local_ray():
        island = paxos_ray.launch("working", CITIZENS, progress=False)
        actor: Any = ray.remote(num_cpus=0)
        sides: dict[str, tuple[Any, Call]] = {
            "plain": (actor(Plain).remote(), lambda plain: ray.get(plain.increment.remote(1))),
            "island": (island, lambda island: island.counter("working").increment()),
        }
        time.sleep(STARTED_S)
        try:
            for figure in (calls_per_s, steps_per_s, first_call_ms):
                for trial in range(trials + 1):  # the first is a warm-up
                    console.print(f"{figure.__name__}: {trial} of {trials}", highlight=False)
                    for side in sorted(sides, reverse=trial % 2 == 0):
                        measured = figure(*sides[side])
                        if trial:
                            results[f"{figure.__name__}.{side}"].append(measured)
        finally:
            island.shutdown()
    report = Report(details={f"working.{key}": values for key, values in results.items()})
    for name in ("calls_per_s", "steps_per_s", "first_call_ms"):
        pairs = zip(results[f"{name}.island"], results[f"{name}.plain"], strict=True)
        report.figures[f"working.{name}_over_plain"] = median(ours / plain for ours, plain in pairs)
    if demos:
        console.print(f"the demo, {demos} times", highlight=False)
        report.figures["working.demo_pause_ms"] = [demo_pause_ms() for _ in range(demos)]
    return report


def calls_per_s(target: Any, call: Call) -> float:
    """Return sequential calls per second from this process, while `BUSY` processes spin."""
    with spinning(BUSY):
        return _repeat(target, call, 0.0)


def steps_per_s(target: Any, call: Call) -> float:
    """Return the steps per second of `TASKS` tasks that compute for `STEP_S` between calls."""
    task = ray.remote(_repeat)
    return float(sum(ray.get([task.remote(target, call, STEP_S) for _ in range(TASKS)])))


def _repeat(target: Any, call: Call, compute_s: float) -> float:
    """Alternate between computing and calling for `TRIAL_S`, and return calls per second."""
    call(target)
    began, calls = time.perf_counter(), 0
    while (elapsed := time.perf_counter() - began) < TRIAL_S:
        until = time.thread_time() + compute_s
        while time.thread_time() < until:
            pass
        call(target)
        calls += 1
    return calls / elapsed


def first_call_ms(target: Any, call: Call) -> float:
    """Return a new worker's time to unpickle a handle, including imports, and make one call."""

    def first_call(handle: bytes) -> float:  # a local function needs no import of this module
        if "paxos_ray.client" in sys.modules:
            return 0.0
        began = time.perf_counter()
        call(cloudpickle.loads(handle))
        return 1e3 * (time.perf_counter() - began)

    task, taken_ms = ray.remote(max_calls=1)(first_call), 0.0
    while not taken_ms:  # previously used workers exit one by one
        time.sleep(1)  # let Ray start a replacement worker
        taken_ms = ray.get(task.remote(cloudpickle.dumps(target)))
    return taken_ms


def demo_pause_ms() -> float:
    """Return the longest increment latency after the demo kills the leader."""
    command = [sys.executable, "-m", "paxos_ray.cli", "demo", "--json"]
    ran = subprocess.run(command, capture_output=True, check=True)
    return float(json.loads(ran.stdout)["pause_ms"])
