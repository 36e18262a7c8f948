"""Measures the memory of a small stored island's citizens during a long period of light traffic.

The state keeps its size, so a citizen should grow only until its log stream buffer is full. The
citizens inherit the environment, including allocator settings such as `MALLOC_ARENA_MAX`.
"""

import os
import time
from itertools import count
from tempfile import TemporaryDirectory

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, CheckedCounter, local_ray
from benchmarks.report import Report
from benchmarks.size.memory import resident_mib

NAME = "soak"
KEYS, VALUE_BYTES = 400, 1_000
ROUND_S = 0.1  # a round is a map write, an increment and an actor call
SAMPLES = 30


class Visits:
    """A durable actor with a small state."""

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> None:
        """Count a visit."""
        self.count += 1


def measure(console: Console, minutes: float) -> Report:
    """Write to an island for `minutes`, and sample the resident memory of its largest citizen."""
    with local_ray(), TemporaryDirectory(prefix="soak-", dir=".") as directory:
        storage = os.path.abspath(directory)
        island = paxos_ray.launch(NAME, CITIZENS, storage=storage, progress=False)
        try:
            samples = _soak(console, island, 60 * minutes / SAMPLES)
        finally:
            island.shutdown()
    growth = samples[-1] / samples[0]
    return Report({"soak.growth": growth}, {"soak.citizen_mib": samples})


def _soak(console: Console, island: paxos_ray.Island, interval_s: float) -> list[float]:
    """Return the largest citizen's memory in MiB, at the start and after each interval."""
    values, checked = island.map("values"), CheckedCounter(island)
    visits = island.actors("visits", Visits, hosts=1)
    for key in range(KEYS):
        values.put(str(key), os.urandom(VALUE_BYTES))
    pids = _pids(island)
    samples, rounds = [max(map(resident_mib, pids))], count()
    while len(samples) <= SAMPLES:
        sample_at = time.monotonic() + interval_s
        while (began := time.monotonic()) < sample_at:
            key = next(rounds) % KEYS
            values.put(str(key), os.urandom(VALUE_BYTES))
            checked.increment()
            visits[str(key % 10)].add()
            time.sleep(max(0.0, began + ROUND_S - time.monotonic()))
        sizes = [resident_mib(pid) for pid in pids]
        listed = ", ".join(f"{size:.0f}" for size in sizes)
        console.print(f"soak: {listed} MiB after {checked.expected:,} rounds", highlight=False)
        samples.append(max(sizes))
    if _pids(island) != pids:
        raise RuntimeError("a citizen was replaced, so its memory was not measured")
    return samples


def _pids(island: paxos_ray.Island) -> set[int]:
    return {citizen.pid for citizen in island.status().citizens if citizen.pid is not None}
