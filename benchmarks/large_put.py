"""Compares storing a large value on an island with writing and syncing one file per voter."""

import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from rich.console import Console

import paxos_ray
from benchmarks.actors import compare
from benchmarks.counters import CITIZENS, local_ray, processor_s
from benchmarks.report import Report

VALUE_BYTES = 200_000_000


def measure(console: Console, trials: int) -> Report:
    """Run only this measurement, on a new local Ray instance."""
    report = Report()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        directory = Path(name).resolve()
        island = paxos_ray.launch("values", CITIZENS, storage=directory / "island", progress=False)
        with report.part(console, "a large value"):
            beside_files(report, trials, island, directory)
    return report


def beside_files(report: Report, trials: int, island: paxos_ray.Island, directory: Path) -> None:
    """Add the result to the report. `directory` must be on the island's disk."""
    values = island.large_map("benchmark")
    pids = [os.getpid(), *(each.pid for each in island.status().citizens if each.pid)]
    noise = os.urandom(VALUE_BYTES)
    paths = [directory / f"file {number}" for number in range(CITIZENS)]
    used_s: dict[str, list[float]] = {"put": [], "files": []}

    def seconds(name: str, work: Callable[[], object]) -> float:
        began, used_before_s = time.perf_counter(), processor_s(pids)
        work()
        used_s[name].append(processor_s(pids) - used_before_s)
        return time.perf_counter() - began

    def write_files() -> None:
        from paxos_ray.system.files import sync_to_disk  # `side_by_side` runs earlier releases

        for path in paths:
            path.write_bytes(noise)
            sync_to_disk(path)

    def files_s() -> float:
        for path in paths:
            path.unlink(missing_ok=True)
        return seconds("files", write_files)

    def put_s() -> float:
        value = os.urandom(16) + noise[16:]  # equal values are stored only once
        return seconds("put", partial(values.put, "value", value))

    compare(report, trials, files_s, "over_files", {"large_put": put_s}, "workflows")
    report.details["workflows.large_put.processor_s"] = {
        name: median(each[1:]) for name, each in used_s.items()
    }
    values.delete("value")
