"""Alternates between the systems, so that machine noise affects all of them."""

import json
import os
from collections import defaultdict
from contextlib import ExitStack
from io import BytesIO
from pathlib import Path
from statistics import harmonic_mean
from subprocess import Popen, check_output
from tempfile import TemporaryDirectory
from time import sleep
from typing import Any
from zipfile import ZipFile

from rich.console import Console

from benchmarks.releases.compare import ROOT, answer_of, start_caller
from benchmarks.report import TARGETS, Report
from benchmarks.short_runs import caller
from benchmarks.short_runs.dbos import INSTALL, DbosOnPostgres, postgres_programs
from tests.released.installed import COMMITS

BASELINE = "0.14.0"
CHECKOUT = "checkout"

_KINDS = {
    "batches": (1, 3),
    "ascending": (0.5, 1),
    "many_callers": (0.25, 3),
    "one_caller": (0.025, 3),
    "expiring": (0.5, 1),
}
"""Each `Subject` method's share of the runs, and the number of rounds to split them into."""

_MAX_DBOS_RUNS = 500  # per round

_IDLE_SHARE = 0.7
"""A measurement starts once the CPUs have been idle for this fraction of a second."""

_MAX_WAIT_S = 15


def measure(console: Console, stored: int, runs: int, cache_bytes: int) -> Report:
    """Fill each system with `stored` runs, then measure `runs` more in batches."""
    report = Report()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
        callers = {}
        dbos = None
        with report.part(console, f"short runs: filling with {stored:,}"):
            for name, folder in {BASELINE: _baseline_in(directory), CHECKOUT: ROOT}.items():
                arguments = str(directory / name), str(cache_bytes)
                process = start_caller(folder, *arguments, module=caller.__name__)
                callers[name] = stack.enter_context(process)
                print("fill", stored, file=process.stdin, flush=True)
            if (programs := postgres_programs()) is None:
                console.print(f"Skipping DBOS: {INSTALL}")
            else:
                dbos = DbosOnPostgres(stack, programs)
                dbos.fill(stored)
            for process in callers.values():
                answer_of(process)
        for kind in _KINDS:
            with report.part(console, f"short runs: {kind}"):
                _add_rates(report, kind, runs, callers, dbos)
        with report.part(console, "short runs: one citizen's work"):
            _add_costs(report, _ask(callers, "replayed", runs))
    return report


def _baseline_in(directory: Path) -> Path:
    """Unpack the earlier release together with its own benchmarks.

    They fill an island through store operations that have since been renamed.
    """
    folder = directory / "baseline"
    command = ["git", "archive", "--format=zip", COMMITS[BASELINE], "paxos_ray", "benchmarks"]
    with ZipFile(BytesIO(check_output(command, cwd=ROOT))) as archive:
        archive.extractall(folder)
    return folder


def _add_rates(
    report: Report,
    kind: str,
    runs: int,
    callers: dict[str, Popen[str]],
    dbos: DbosOnPostgres | None,
) -> None:
    """Add the overall throughput of all rounds. A median would exclude the checkpoints."""
    share, rounds = _KINDS[kind]
    count = max(int(runs * share / rounds), 1)
    rates = defaultdict(list)
    for _ in range(rounds):
        for name, process in callers.items():
            wait_until_idle()
            rates[name].append(_ask({name: process}, kind, count)[name])
        if hasattr(dbos, kind):
            wait_until_idle()
            rates["dbos"].append(getattr(dbos, kind)(min(count, _MAX_DBOS_RUNS)))
    per_s = {name: harmonic_mean(each) for name, each in rates.items()}
    report.details[f"short.{kind}_per_s"] = per_s
    if (key := f"short.{kind}") in TARGETS:
        report.figures[key] = per_s[CHECKOUT] / per_s[BASELINE]


def wait_until_idle() -> None:
    """Wait for idle CPUs, so that one system's checkpoint does not slow down the next system."""
    for _ in range(_MAX_WAIT_S):
        before_s = _idle_s()
        sleep(1)
        if _idle_s() - before_s > _IDLE_SHARE * (os.cpu_count() or 1):
            return


def _idle_s() -> float:
    return float(Path("/proc/uptime").read_text().split()[1])


def _add_costs(report: Report, costs: dict[str, Any]) -> None:
    for name, parts in costs.items():
        for part, each in parts.items():
            report.details[f"short.{name}.{part}"] = each
    for count in ("rows", "bytes"):
        report.figures[f"short.{count}"] = costs[CHECKOUT]["random"][count]
    for key, part in (("short.processor", "random"), ("short.expiry_processor", "expiry")):
        now_us, before_us = (costs[name][part]["processor_us"] for name in (CHECKOUT, BASELINE))
        report.figures[key] = now_us / before_us


def _ask(callers: dict[str, Popen[str]], method: str, runs: int) -> dict[str, Any]:
    """Have these processes call a method at the same time."""
    for process in callers.values():
        print(method, runs, file=process.stdin, flush=True)
    return {name: json.loads(answer_of(process)) for name, process in callers.items()}
