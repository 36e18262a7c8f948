"""Counts CPU instructions per step and per run, in this checkout and in earlier releases.

Instruction counts reveal gains that timing noise would hide. `counted_steps` and `counted_runs` are
the programs that run under valgrind's callgrind.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from rich.console import Console

from benchmarks import counted_runs
from benchmarks.counted_steps import MARK, PARTIES, STEPS
from benchmarks.report import Report
from tests.released.installed import COMMITS, unpacked

ROOT = Path(__file__).parents[1]
STEPS_BASELINE = "0.12.0"
RUNS_BASELINE = "0.16.0"
LOCKSTEP = "tests/durable/lockstep.py"

OPTIONS = "--instr-atstart=no", f"--dump-before={MARK}", "--combine-dumps=yes"


class _Release(NamedTuple):
    """The folder with a release's package, and its `lockstep`, which imports private modules."""

    packages: Path
    lockstep_source: str


class _Profile(NamedTuple):
    """What a program `printed`, and the instructions that it executed before each of its marks."""

    printed: str
    counts: list[int]


def measure(console: Console, runs: int) -> Report:
    """Count the instructions for `runs` runs. Raises `FileNotFoundError` without valgrind."""
    if shutil.which("valgrind") is None:
        raise FileNotFoundError("valgrind is not installed: apt-get install valgrind")
    report = Report()
    checkout = _Release(ROOT, (ROOT / LOCKSTEP).read_text())
    with report.part(console, f"instructions: {runs} runs of {STEPS} steps"):
        _compare_steps(report, _released(STEPS_BASELINE), checkout, runs)
    with report.part(console, "instructions: one-step runs in a citizen with a state file"):
        _compare_runs(report, _released(RUNS_BASELINE), checkout)
    return report


def _released(version: str) -> _Release:
    command = ["git", "show", f"{COMMITS[version]}:{LOCKSTEP}"]
    return _Release(unpacked(version), subprocess.check_output(command, cwd=ROOT, text=True))


def _compare_steps(report: Report, baseline: _Release, checkout: _Release, runs: int) -> None:
    old, new = _profile_both(baseline, checkout, "counted_steps", str(runs))
    for party in PARTIES:
        before, after = (_share_of(party, each) / (runs * STEPS) for each in (old, new))
        report.figures[f"instructions.{party}_over_{STEPS_BASELINE}"] = after / before
        report.details[f"instructions.{party}"] = {STEPS_BASELINE: before, "checkout": after}


def _share_of(party: str, profile: _Profile) -> int:
    owners = zip(json.loads(profile.printed), profile.counts, strict=True)
    return sum(count for owner, count in owners if owner == party)


def _compare_runs(report: Report, baseline: _Release, checkout: _Release) -> None:
    """Have both releases apply a log that the earlier one wrote."""
    with TemporaryDirectory() as folder:
        log = str(Path(folder, "log"))
        _python(baseline, folder, "-m", counted_runs.__name__, "record", log)
        old, new = _profile_both(baseline, checkout, "counted_runs", "count", log)
    if old.printed != new.printed:
        raise RuntimeError("the releases applied the same log, but their digests differ")
    before, after = (each.counts[-1] / counted_runs.RUNS for each in (old, new))
    report.figures[f"instructions.citizen_over_{RUNS_BASELINE}"] = after / before
    report.details["instructions.citizen"] = {RUNS_BASELINE: before, "checkout": after}


def _profile_both(baseline: _Release, checkout: _Release, *program: str) -> list[_Profile]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda release: _profile(release, *program), (baseline, checkout)))


def _profile(release: _Release, module: str, *arguments: str) -> _Profile:
    with TemporaryDirectory() as folder:
        dumps = Path(folder, "dumps")
        callgrind = "valgrind", "-q", "--tool=callgrind", f"--callgrind-out-file={dumps}", *OPTIONS
        # Under valgrind, compiling the modules would take longer than all the steps.
        _python(release, folder, "-c", f"import benchmarks.{module}, lockstep")
        printed = _python(
            release, folder, "-m", f"benchmarks.{module}", *arguments, under=callgrind
        )
        *marked, _at_exit = re.findall(r"^summary: (\d+)", dumps.read_text(), re.MULTILINE)
    return _Profile(printed, list(map(int, marked)))


def _python(release: _Release, folder: str, *arguments: str, under: tuple[str, ...] = ()) -> str:
    """Run Python with a release's package in a temporary folder, and return its output."""
    Path(folder, "lockstep.py").write_text(release.lockstep_source)
    environment = {
        **os.environ,
        "PYTHONHASHSEED": "0",
        "PYTHONPATH": f"{release.packages}{os.pathsep}{ROOT}",
        "PYTHONPYCACHEPREFIX": folder,
        "PYTHONDONTWRITEBYTECODE": "",
    }
    command = [*under, sys.executable, *arguments]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True)
