"""Durable actors that hold much data, compared with plain Ray actors in the same run."""

from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

from rich.console import Console

import paxos_ray
from benchmarks.actors import launched
from benchmarks.counters import local_ray
from benchmarks.large_state import arrays, replay_buffer
from benchmarks.report import Report

PARTS: dict[str, Callable[[Report, int, paxos_ray.Island, Path], None]] = {
    "arrays": arrays.measure,
    "gradient": arrays.measure_gradient,
    "replay-buffer": replay_buffer.measure,
}
"""Each part receives the number of trials, the island and a directory on the island's disk."""


def measure(console: Console, trials: int, parts: Iterable[str]) -> Report:
    """Run these parts on a new local Ray instance, each on its own stored island."""
    report = Report()
    with local_ray():
        for part in parts:
            with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name:
                directory = Path(name).resolve()
                launch = launched(part, storage=directory / "island")
                with launch as island, report.part(console, part):
                    PARTS[part](report, trials, island, directory)
    return report
