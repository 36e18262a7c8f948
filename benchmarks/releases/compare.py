"""Alternates between releases for each kind of call, so that machine noise affects them all.

A plain Ray call is the same in every release, so its ratios show the remaining noise.
"""

import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from random import sample
from statistics import median, quantiles
from subprocess import PIPE, Popen
from tempfile import TemporaryDirectory

from rich.console import Console

from benchmarks.releases.caller import PIPELINED, RUN_SHAPES
from benchmarks.report import TARGETS, Report
from tests.released.installed import unpacked

ROOT = Path(__file__).parents[2]

BASELINE = "0.7.0"
"""The release that the targets compare the checkout with."""

LAST_IN_MEMORY = "0.12.0"
"""The last release whose stored islands keep all their state in memory."""

Samples = dict[str, list[float]]
"""Each release's result in each round. The first round is a warm-up."""


def measure(console: Console, versions: list[str], rounds: int, pipelined_rounds: int) -> Report:
    """Measure these releases and the checkout, in at least two rounds of each kind."""
    folders = {version: unpacked(version) for version in versions} | {"checkout": ROOT}
    times: dict[str, Samples] = defaultdict(lambda: defaultdict(list))
    per_s: Samples = defaultdict(list)
    hosts_us: Samples = defaultdict(list)
    with ExitStack() as stack:
        callers = {}
        for name, folder in folders.items():
            console.print(f"releases: starting {name}", highlight=False)
            callers[name] = stack.enter_context(start_caller(folder))
            kinds = answer_of(callers[name]).split()
        for round in range(max(rounds, 2) + 1):
            if round % 25 == 0:
                console.print(f"releases: round {round}", highlight=False)
            for kind in kinds:
                for name, (ms,) in _in_turn(callers, kind):
                    times[kind][name].append(ms)
        for round in range(max(pipelined_rounds, 2) + 1):
            console.print(f"releases: pipelined round {round}", highlight=False)
            for name, (rate, us) in _in_turn(callers, PIPELINED):
                per_s[name].append(rate)
                hosts_us[name].append(us)
    report = Report()
    results = [(kind, "ms", ms) for kind, ms in times.items()]
    for kind, unit, samples in [*results, (PIPELINED, "per_s", per_s), ("hosts", "us", hosts_us)]:
        medians = {name: median(samples[name][1:]) for name in folders}
        report.details[f"releases.{kind}_{unit}"] = medians
        for old, new in pairwise(folders):
            ratios = _ratios(samples, old, new)
            quartiles = zip(("p25", "p50", "p75"), quantiles(ratios), strict=True)
            report.details[f"releases.{kind}.{new}_over_{old}"] = dict(quartiles)
        if BASELINE in folders and (key := f"releases.{kind}_over_{BASELINE}") in TARGETS:
            report.figures[key] = _ratios(samples, BASELINE, "checkout")
    return report


def add_rates(report: Report, pairs: int, stored: bool) -> None:
    """Add step, short-run and call throughput relative to `LAST_IN_MEMORY`."""
    kinds = {"calls": PIPELINED, **{kind: kind for kind in RUN_SHAPES}}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
        callers = {}
        for name, folder in {LAST_IN_MEMORY: unpacked(LAST_IN_MEMORY), "checkout": ROOT}.items():
            arguments = [str(directory / name)] if stored else []
            callers[name] = stack.enter_context(start_caller(folder, *arguments))
            answer_of(callers[name])
        for title, kind in kinds.items():
            per_s: Samples = defaultdict(list)
            for _ in range(pairs + 1):
                for name, (rate, *_) in _in_turn(callers, kind):
                    per_s[name].append(rate)
            key = f"disk.{'stored' if stored else 'memory'}.{title}"
            ratios = _ratios(per_s, LAST_IN_MEMORY, "checkout")
            report.figures[f"{key}_over_{LAST_IN_MEMORY}"] = ratios
            report.details[f"{key}_per_s"] = {name: median(per_s[name][1:]) for name in callers}


def _in_turn(callers: dict[str, Popen[str]], kind: str) -> Iterator[tuple[str, list[float]]]:
    """Have each release make one kind of call, in random order, and yield the results."""
    for name in sample(list(callers), len(callers)):
        print(kind, file=callers[name].stdin, flush=True)
        yield name, [float(number) for number in answer_of(callers[name]).split()]


def _ratios(samples: Samples, old: str, new: str) -> list[float]:
    return [after / before for before, after in zip(samples[old], samples[new], strict=True)][1:]


def start_caller(
    folder: Path, *arguments: str, module: str = "benchmarks.releases.caller"
) -> Popen[str]:
    """Run a module with the release in this folder."""
    command = [sys.executable, "-m", module, *arguments]
    environment = {**os.environ, "PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"}
    return Popen(command, cwd=folder, env=environment, stdin=PIPE, stdout=PIPE, text=True)


def answer_of(caller: Popen[str]) -> str:
    """Read the next line from a process started by `start_caller`."""
    assert caller.stdout is not None
    line: str = caller.stdout.readline()
    if not line:
        raise RuntimeError("a release's process exited; see its error above")
    return line
