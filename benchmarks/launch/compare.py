"""Alternates between the releases, so that machine noise affects both.

Each measurement is a new program with its own Ray instance.
"""

import compileall
import json
from collections import defaultdict
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import time

from rich.console import Console

from benchmarks.releases.compare import ROOT, answer_of, start_caller
from benchmarks.report import TARGETS, Report
from tests.released.installed import unpacked

BASELINE = "0.14.0"
CHECKOUT = "checkout"


def measure(console: Console, rounds: int, stored: bool) -> Report:
    """Run each release's program `rounds` times."""
    folders = {BASELINE: unpacked(BASELINE), CHECKOUT: ROOT}
    for folder in folders.values():  # precompile, as an installer would
        compileall.compile_dir(folder / "paxos_ray", quiet=1)
    times_s: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for round in range(rounds):
        console.print(f"launch: round {round + 1} of {rounds}", highlight=False)
        for name in sorted(folders, reverse=round % 2 == 1):
            for part, time_s in _run_program(folders[name], stored).items():
                times_s[part][name].append(time_s)
    report = Report()
    for part, samples in times_s.items():
        report.details[f"launch.{part}_s"] = {name: median(samples[name]) for name in folders}
        if (key := f"launch.{part}_over_{BASELINE}") in TARGETS:
            pairs = zip(samples[CHECKOUT], samples[BASELINE], strict=True)
            report.figures[key] = [now_s / before_s for now_s, before_s in pairs]
    return report


def _run_program(folder: Path, stored: bool) -> dict[str, float]:
    with TemporaryDirectory(dir=".") as directory:
        storage = [str(Path(directory).resolve())] if stored else []
        module = "benchmarks.launch.program"
        with start_caller(folder, str(time()), *storage, module=module) as program:
            times_s: dict[str, float] = json.loads(answer_of(program))
    return times_s
