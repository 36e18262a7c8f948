"""Alternates between the releases in each part, so that machine noise affects all of them."""

import json
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rich.console import Console

from benchmarks.releases.compare import ROOT, Samples, answer_of, start_caller
from benchmarks.report import Report
from benchmarks.short_runs.compare import CHECKOUT, wait_until_idle
from benchmarks.side_by_side import parts
from tests.released.installed import unpacked


def measure(
    console: Console, chosen: list[str], versions: list[str], options: parts.Options
) -> Report:
    """Measure the chosen parts. Each result is the median of its trials."""
    report = Report()
    folders = {version: unpacked(version) for version in versions} | {CHECKOUT: ROOT}
    for part in chosen:
        with report.part(console, f"side by side: {part}"):
            for key, samples in _take_turns(part, folders, options).items():
                report.details[f"{part}.{key}"] = {name: median(samples[name]) for name in folders}
    return report


def _take_turns(part: str, folders: dict[str, Path], options: parts.Options) -> dict[str, Samples]:
    results: dict[str, Samples] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        callers = {}
        for name, folder in folders.items():
            directory = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
            arguments = part, str(directory), *map(str, options)
            process = start_caller(folder, *arguments, module=parts.__name__)
            callers[name] = stack.enter_context(process)
            answer_of(process)  # its Ray has started
        while callers:
            for name, process in list(callers.items()):
                print(file=process.stdin, flush=True)
                if (measured := json.loads(answer_of(process))) is None:
                    del callers[name]
                    continue
                for key, value in measured.items():
                    results[key][name].append(value)
                wait_until_idle()
    return results
