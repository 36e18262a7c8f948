"""Alternates between the releases, so that the machine's noise affects both."""

import json
from pathlib import Path
from statistics import median
from subprocess import Popen
from tempfile import TemporaryDirectory

from rich.console import Console

from benchmarks.backups import subject
from benchmarks.releases.compare import ROOT, answer_of, start_caller
from benchmarks.report import Report
from paxos_ray.storage.backups.encryption import load_pyrage
from tests.released.installed import unpacked

BASELINE = "0.15.0"


def measure(console: Console, megabytes: int, trials: int) -> Report:
    """Back up each kind of state with the baseline and with this checkout.

    The checkout is measured with and without encryption.
    """
    report = Report()
    for kind in subject.ITEM_BYTES:
        with report.part(console, f"backups: {kind}"), TemporaryDirectory(dir=".") as folder:
            results = _run_trials(Path(folder).resolve(), kind, megabytes, trials)
            for name, samples in results.items():
                medians = {key: median(sample[key] for sample in samples) for key in samples[0]}
                report.details[f"backups.{kind}.{name}"] = medians
            pairs = zip(results[BASELINE], results["checkout"], strict=True)
            report.figures[f"backups.{kind}_speedup"] = [old["s"] / new["s"] for old, new in pairs]
    return report


def _run_trials(
    folder: Path, kind: str, megabytes: int, trials: int
) -> dict[str, list[dict[str, float]]]:
    def start(release: Path, name: str) -> Popen[str]:
        arguments = str(folder / name), kind, str(megabytes)
        return start_caller(release, *arguments, module=subject.__name__)

    public_key = str(load_pyrage().x25519.Identity.generate().to_public())
    with start(unpacked(BASELINE), "old") as old, start(ROOT, "new") as new:
        answer_of(old)
        answer_of(new)
        cases = {BASELINE: (old, ""), "checkout": (new, ""), "encrypted": (new, public_key)}
        results: dict[str, list[dict[str, float]]] = {name: [] for name in cases}
        for _ in range(trials):
            for name, (process, key) in cases.items():
                print(key, file=process.stdin, flush=True)
                results[name].append(json.loads(answer_of(process)))
    return results
