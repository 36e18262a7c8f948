"""Measures each system in its steady state, with the number of callers that suits it best.

Only one system runs at a time, so the whole machine's CPU time can be attributed to it. Their order
alternates between rounds, so that machine noise affects all of them.
"""

import os
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter

from rich.console import Console

from benchmarks.counters import processor_s
from benchmarks.engines import dbos, island, temporal
from benchmarks.engines.engine import Engine, Load
from benchmarks.report import Report
from benchmarks.short_runs.compare import wait_until_idle
from benchmarks.short_runs.dbos import INSTALL, postgres_programs

Starter = Callable[[ExitStack, Path, float], Engine]
"""Starts a system in a directory, with the given retention period in seconds."""

_STEPS = {"one_step": 1, "ten_steps": 10}
_CALLERS = 4, 16, 64, 256, 1024
_TRIAL_S = 3.0


def measure(console: Console, rounds: int, keep_s: float) -> Report:
    """Measure each installed system, keeping its finished runs for `keep_s`."""
    report = Report()
    starters = _installed(report)
    results: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for round in range(rounds):
        for name in sorted(starters, reverse=round % 2 == 1):
            with report.part(console, f"engines: {name}, round {round + 1}"):
                figures = _measure_system(starters[name], keep_s)
                report.details[f"engines.{name}.round_{round + 1}"] = figures
            for key, value in figures.items():
                results[key][name].append(value)
    for key, by_system in results.items():
        report.details[f"engines.{key}"] = {name: median(each) for name, each in by_system.items()}
    if "dbos" in starters:
        for key in ("one_step_per_s", "one_step_processor_ms"):
            ratio = median(results[key]["island"]) / median(results[key]["dbos"])
            report.figures[f"engines.{key}_over_dbos"] = ratio
    return report


def _installed(report: Report) -> dict[str, Starter]:
    starters: dict[str, Starter] = {"island": island.start}
    if temporal.installed():
        starters["temporal"] = partial(temporal.start, local=False)
        starters["temporal_local"] = partial(temporal.start, local=True)
        report.details["engines.temporal"] = temporal.versions()
    else:
        report.details["engines.temporal"] = f"missing: {temporal.INSTALL}"
    if postgres_programs() is not None:
        starters["dbos"] = dbos.start
    else:
        report.details["engines.dbos"] = f"missing: {INSTALL}"
    return starters


def _measure_system(start: Starter, keep_s: float) -> dict[str, float]:
    """Measure a new system's latency with one caller, and then its throughput."""
    figures = {}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
        engine = start(stack, directory, keep_s)
        engine.execute(Load(callers=16, steps=1, seconds=_TRIAL_S))  # warm up
        wait_until_idle()
        for name, steps in _STEPS.items():
            figures[f"{name}_ms"] = 1e3 / _per_s(engine, Load(1, steps, _TRIAL_S))
        for name, steps in _STEPS.items():
            steady = _steady_state(engine, steps, keep_s)
            figures |= {f"{name}_{key}": value for key, value in steady.items()}
    return figures


def _steady_state(engine: Engine, steps: int, keep_s: float) -> dict[str, float]:
    """Keep a system busy until its runs expire as fast as they start, and then measure it."""
    callers = _best_callers(engine, steps)
    if engine.count_expired is not None:
        engine.execute(Load(callers, steps, keep_s))
    expired_before = engine.count_expired() if engine.count_expired else 0
    citizens_before_s = [processor_s([pid]) for pid in engine.citizens]
    machine_before_s = _machine_processor_s()
    began = perf_counter()
    runs = engine.execute(Load(callers, steps, keep_s / 2 if engine.count_expired else keep_s / 6))
    figures = {
        "callers": callers,
        "per_s": runs / (perf_counter() - began),
        "processor_ms": 1e3 * (_machine_processor_s() - machine_before_s) / runs,
    }
    if engine.citizens:
        spent = zip(engine.citizens, citizens_before_s, strict=True)
        busiest_s = max(processor_s([pid]) - before_s for pid, before_s in spent)
        figures["citizen_ms"] = 1e3 * busiest_s / runs
    if engine.count_expired is not None:
        figures["expired_over_started"] = (engine.count_expired() - expired_before) / runs
    return figures


def _best_callers(engine: Engine, steps: int) -> int:
    """Add callers until the throughput falls, and return the best number."""
    rates: dict[int, float] = {}
    for callers in _CALLERS:
        rates[callers] = _per_s(engine, Load(callers, steps, _TRIAL_S))
        if rates[callers] < max(rates.values()):
            break
    return max(rates, key=rates.__getitem__)


def _per_s(engine: Engine, load: Load) -> float:
    began = perf_counter()
    return engine.execute(load) / (perf_counter() - began)


def _machine_processor_s() -> float:
    """Return the CPU time that all processes and the kernel have used."""
    _, user, nice, system, _, _, interrupts, soft_interrupts, *_ = (
        Path("/proc/stat").read_text().split()
    )
    ticks = sum(map(int, (user, nice, system, interrupts, soft_interrupts)))
    return ticks / os.sysconf("SC_CLK_TCK")
