"""Measures update latency and write throughput for large actor states.

Part of `python -m benchmarks actors`.
"""

import os
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory, TemporaryFile
from time import perf_counter
from typing import Any

import ray

import paxos_ray
from benchmarks.bare_chain import Plain
from benchmarks.counters import CITIZENS, p50_ms
from benchmarks.report import Report

ITEM_BYTES = 200
HISTORY_ITEMS = 4_500
STATE_BYTES = 100_000
STATES = 5_000
"""How many states to write. This is enough to trigger several checkpoints."""

_PIPELINED = 500
_FILL_MB = STATES * STATE_BYTES // 1_000_000


class History:
    """An actor whose state is a plain list."""

    def __init__(self) -> None:
        self.items: list[object] = []

    def extend(self, items: list[object]) -> None:
        """Add these items."""
        self.items += items

    def rotate(self, item: object) -> None:
        """Add an item and drop the oldest, so that the state keeps its size."""
        self.items.append(item)
        del self.items[0]


def measure_bytes(report: Report, trials: int) -> None:
    """Add both results to the report.

    Ray must be running. Files are written to the working directory.
    """
    changes = _change_and_plain_ms(trials)
    report.figures["actors.large_change_over_plain"] = [ms / plain for ms, plain in changes]
    report.details["actors.large_change_ms"] = [ms for ms, _ in changes]
    fills = [(disk_mb_per_s(), fill_mb_per_s()) for _ in range(trials)]
    report.figures["actors.fill_over_disk"] = [CITIZENS * fill / disk for disk, fill in fills]
    report.details["actors.fill_mb_per_s"] = [fill for _, fill in fills]
    report.details["actors.disk_mb_per_s"] = [disk for disk, _ in fills]


def _change_and_plain_ms(trials: int) -> list[tuple[float, float]]:
    remote: Any = ray.remote(num_cpus=0)
    plain = remote(Plain).remote()
    island = paxos_ray.launch("changed", CITIZENS, progress=False)
    try:
        actor: Any = island.actors("histories", History)[0]
        actor.extend([token_hex(ITEM_BYTES // 2) for _ in range(HISTORY_ITEMS)])

        def trial() -> tuple[float, float]:
            change_ms = p50_ms(lambda: actor.rotate(token_hex(ITEM_BYTES // 2)))
            return change_ms, p50_ms(lambda: ray.get(plain.increment.remote(1)))

        trial()
        return [trial() for _ in range(trials)]
    finally:
        island.shutdown()


def fill_mb_per_s() -> float:
    """Return the rate at which a new stored island ingests states from one caller."""
    items = [os.urandom(STATE_BYTES)]
    with TemporaryDirectory(dir=".") as directory:
        storage = Path(directory).resolve()
        island = paxos_ray.launch("filled", CITIZENS, progress=False, storage=storage)
        try:
            actors: Any = island.actors("histories", History)
            for key in range(_PIPELINED):  # let the hosts claim their slots
                actors[key].extend([])
            began = perf_counter()
            for first in range(0, STATES, _PIPELINED):
                keys = range(first, first + _PIPELINED)
                for response in [actors[key].extend.remote(items) for key in keys]:
                    response.result()
            return _FILL_MB / (perf_counter() - began)
        finally:
            island.shutdown()


def disk_mb_per_s() -> float:
    """Return the disk's throughput for appending as much data as all citizens store.

    Calls `fsync` after each MB, which is about the size of a commit.
    """
    piece, pieces = os.urandom(1_000_000), CITIZENS * _FILL_MB
    with TemporaryFile(dir=".") as file:
        began = perf_counter()
        for _ in range(pieces):
            file.write(piece)
            file.flush()
            os.fsync(file.fileno())
        return pieces / (perf_counter() - began)
