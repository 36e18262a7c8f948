"""Measures write cost and full-restart time for stored islands on a real disk.

All comparisons are made within one run.
"""

import os
import shutil
import signal
import threading
import warnings
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter, sleep

from rich.console import Console

import paxos_ray
from benchmarks import bare_chain
from benchmarks.calm import pids_of
from benchmarks.counters import CITIZENS, INCREMENTS, CheckedCounter, local_ray, p50_ms, rate
from benchmarks.peers.etcd import Etcd
from benchmarks.report import Report
from paxos_ray.transport.ray_calls import actors_of

VALUE = 1 << 20
"""The size of the values in a large state, in bytes."""

WARM = 1_000
"""The number of warm-up writes. Writes to a new file are slower while its journal grows."""

DELETING_S = 10.0
"""How long to keep measuring after a checkpoint, while the data it replaces is deleted."""

RESTARTS = 5


def measure(console: Console, trials: int, size_mb: int) -> Report:
    """Run all stored-island benchmarks, using `size_mb` MB for the large state."""
    warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    with TemporaryDirectory(dir=Path.cwd()) as folder, local_ray(), ExitStack() as stack:
        report = Report()
        stored = paxos_ray.launch("stored", CITIZENS, storage=folder, progress=False)
        stack.callback(stored.shutdown)
        memory = paxos_ray.launch("memory", CITIZENS, progress=False)
        _compare(report, stored, memory, Path(folder), trials, console)
        memory.shutdown()
        console.print("storage: all processes killed", highlight=False)
        report.figures["storage.restart_s"] = [_restart_s(stored) for _ in range(RESTARTS)]
        if size_mb:
            _fill(report, stored, size_mb, console)
            report.figures["storage.large_restart_s"] = _restart_s(stored)
        return report


def _compare(
    report: Report,
    stored: paxos_ray.Island,
    memory: paxos_ray.Island,
    folder: Path,
    trials: int,
    console: Console,
) -> None:
    plain, *_ = bare_chain.start()
    checked_counters = {"stored": CheckedCounter(stored), "memory": CheckedCounter(memory)}
    calls: dict[str, Callable[[], object]] = {
        "plain": plain,
        "fdatasync": _syncing(folder / "beside"),
        **{name: checked.increment for name, checked in checked_counters.items()},
    }
    with ExitStack() as stack:
        if shutil.which("etcd") and find_spec("grpc"):
            etcd = Etcd(stack, folder)
            calls["etcd"] = lambda: etcd.waits_ms(1)
            etcd.waits_ms(WARM)
        for call in (plain, *(checked.increment for checked in checked_counters.values())):
            for _ in range(WARM):
                call()
        rows: list[dict[str, float]] = []
        for trial in range(trials + 1):  # the first is a warm-up
            console.print(f"storage: trial {trial} of {trials}", highlight=False)
            row = {name: p50_ms(call) for name, call in calls.items() if name != "etcd"}
            if "etcd" in calls:
                row["etcd"] = median(etcd.waits_ms(60))
            for name, checked in checked_counters.items():
                row[f"{name}_per_s"] = rate(checked.pipeline, INCREMENTS)
            rows.append(row)
    del rows[0]
    ratios = [
        ("storage.increment_p50_over_plain", "stored", "plain"),
        ("storage.pipelined_over_memory", "stored_per_s", "memory_per_s"),
    ]
    if "etcd" in calls:
        ratios.append(("storage.write_over_etcd", "stored", "etcd"))
    for key, above, below in ratios:
        report.figures[key] = median(row[above] / row[below] for row in rows)
    for name in rows[0]:
        unit = "" if name.endswith("_per_s") else "_p50_ms"
        report.details[f"storage.{name}{unit}"] = median(row[name] for row in rows)


def _syncing(path: Path) -> Callable[[], None]:
    """Return a function that appends to a file and syncs it to disk."""
    file = os.open(path, os.O_CREAT | os.O_WRONLY)

    def write() -> None:
        os.write(file, bytes(200))
        os.fdatasync(file)

    return write


def _restart_s(island: paxos_ray.Island) -> float:
    """Kill all of the island's processes and return the time until an increment succeeds."""
    counter = island.counter("restarts")
    counter.increment(1)
    for pid in pids_of(actors_of(island.name, "").values()):
        os.kill(pid, signal.SIGKILL)  # workers in the benchmark's own Ray
    killed = perf_counter()
    counter.increment(1, timeout_s=600)
    took_s = perf_counter() - killed
    island.settled(timeout_s=600)
    sleep(2)  # the deputy may be the last to start
    return took_s


def _fill(report: Report, island: paxos_ray.Island, size_mb: int, console: Console) -> None:
    """Fill a map and record another client's maximum latency while the citizens checkpoint it."""
    counter, large, done = island.counter("beside"), island.map("large"), threading.Event()
    waits: list[float] = []

    def count() -> None:
        while not done.is_set():
            began = perf_counter()
            counter.increment(1, timeout_s=600)
            waits.append(perf_counter() - began)
            sleep(0.005)

    for number in range(size_mb):
        if number % 100 == 0:
            console.print(f"storage: {number} of {size_mb} MB", highlight=False)
        large.put(str(number), os.urandom(VALUE))
    filled = max(each.applied for each in island.status().citizens if each.applied)
    console.print("storage: until each citizen has stored all of it", highlight=False)
    beside = threading.Thread(target=count)
    beside.start()
    try:
        while not all(c.checkpoint and c.checkpoint >= filled for c in island.status().citizens):
            for _ in range(10):
                large.put("last", os.urandom(VALUE))
        sleep(DELETING_S)
    finally:
        done.set()
        beside.join()
    report.figures["storage.checkpoint_pause_ms"] = 1e3 * max(waits)
    report.details["storage.checkpoint_longest_waits_ms"] = [1e3 * s for s in sorted(waits)[-5:]]
