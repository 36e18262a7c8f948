"""Alternates between the releases in each row, so that machine noise affects all of them."""

import json
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from subprocess import Popen
from tempfile import TemporaryDirectory

from rich.console import Console
from rich.table import Table

from benchmarks.releases.compare import ROOT, answer_of, start_caller
from benchmarks.report import TARGETS, Report
from benchmarks.short_runs.compare import CHECKOUT
from benchmarks.wide import timing
from benchmarks.wide.rows import ROWS
from benchmarks.wide.timing import Sample
from tests.released.installed import unpacked


def measure(
    console: Console, names: list[str], versions: list[str], trials: int, embedded: bool
) -> Report:
    """Time these rows and print their table. Each result is the median of its trials."""
    folders = {version: unpacked(version) for version in versions} | {CHECKOUT: ROOT}
    report = Report()
    table = Table("row", "size", "floor", *folders, box=None)
    table.caption = "latency in ms (latency ÷ the floor's, CPU time ÷ the floor's)"
    with ExitStack() as stack:
        callers = {}
        for release, folder in folders.items():
            directory = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
            arguments = str(directory), "embedded" if embedded else "ray"
            process = start_caller(folder, *arguments, module=timing.__name__)
            callers[release] = stack.enter_context(process)
            answer_of(process)  # its island has started
        for name in names:
            console.print(f"wide: {name}", highlight=False)
            for size in ROWS[name].sizes:
                results = _take_turns(callers, f"{name} {size}", trials)
                table.add_row(name, f"{size:,}", ROWS[name].floor, *map(_format, results.values()))
                _record(report, f"wide.{name}.{size}", results)
    console.print(table)
    return report


def _take_turns(callers: dict[str, Popen[str]], line: str, trials: int) -> dict[str, Sample | str]:
    """Return each release's medians, or the name of its first error."""
    samples: dict[str, list[list[float]]] = {release: [] for release in callers}
    errors: dict[str, str] = {}
    for _ in range(trials):
        for release, process in callers.items():
            if release not in errors:
                print(line, file=process.stdin, flush=True)
                if isinstance(sample := json.loads(answer_of(process)), str):
                    errors[release] = sample
                else:
                    samples[release].append(sample)
    return {
        release: errors.get(release) or Sample(*map(median, zip(*measured, strict=True)))
        for release, measured in samples.items()
    }


def _format(result: Sample | str) -> str:
    if isinstance(result, str):
        return result
    ratios = result.ms / result.floor_ms, result.cpu_ms / result.floor_cpu_ms
    return f"{result.ms:,.1f} ({ratios[0]:,.1f} ×, {ratios[1]:,.1f} ×)"


def _record(report: Report, key: str, results: dict[str, Sample | str]) -> None:
    for release, result in results.items():
        report.details[f"{key}.{release}"] = result if isinstance(result, str) else result._asdict()
    if key in TARGETS and isinstance(own := results[CHECKOUT], Sample):
        report.figures[key] = own.ms / own.floor_ms
