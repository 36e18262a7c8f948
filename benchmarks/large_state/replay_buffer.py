"""The porting guide's replay buffer at 100 MB, compared with a plain Ray actor that has a list."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import ray

import paxos_ray
from benchmarks.actors import compare
from benchmarks.counters import processor_s
from benchmarks.peers.system import each_ms
from benchmarks.report import Report

CAPACITY = 50_000
ITEM_BYTES = 2_000
DRAWN = 256
ADDED = 1_000
CALLS = 10  # in each trial


class PlainBuffer:
    """The buffer as it is written for Ray."""

    def __init__(self) -> None:
        self.transitions: Any = []
        self.rng = np.random.default_rng(0)

    def add(self, transitions: list[Any]) -> None:
        """Append items, and drop the oldest ones beyond the capacity."""
        self.transitions.extend(transitions)
        del self.transitions[:-CAPACITY]

    def sample(self, count: int) -> list[Any]:
        """Return random items."""
        indexes = self.rng.choice(len(self.transitions), count, replace=False)
        return [self.transitions[index] for index in indexes.tolist()]

    def pid(self) -> int:
        """Return the ID of the actor's process."""
        return os.getpid()


class DurableBuffer(PlainBuffer):
    """The ported buffer."""

    def __init__(self) -> None:
        super().__init__()
        self.transitions = paxos_ray.DurableList()

    def sample(self, count: int) -> list[Any]:
        """Return random items. This advances the generator, so the island stores the result."""
        indexes = self.rng.choice(len(self.transitions), count, replace=False)
        drawn: list[Any] = self.transitions.take(indexes)
        return drawn

    @paxos_ray.query
    def take(self, indexes: list[int]) -> list[Any]:
        """Return the items that the caller drew."""
        drawn: list[Any] = self.transitions.take(indexes)
        return drawn


def measure(report: Report, trials: int, island: paxos_ray.Island, _: Path) -> None:
    """Add the ratios to the report, along with the CPU time that all processes use per call."""
    remote: Any = ray.remote(num_cpus=0)
    plain = remote(PlainBuffer).remote()
    durable = island.actors("buffers", DurableBuffer, hosts=1)[0]
    rng = np.random.default_rng(1)

    def batch() -> list[Any]:
        return [rng.random(ITEM_BYTES // 4, dtype=np.float32) for _ in range(ADDED)]

    for _batch in range(CAPACITY // ADDED):  # this also leaves the items in the host's cache
        items = batch()
        durable.add(items)
        ray.get(plain.add.remote(items))
    if not np.array_equal(durable.sample(DRAWN), ray.get(plain.sample.remote(DRAWN))):
        raise AssertionError("the buffers differ")

    citizens = [citizen.pid for citizen in island.status().citizens if citizen.pid]
    pids = [os.getpid(), durable.pid(), ray.get(plain.pid.remote()), *citizens]
    used_ms: dict[str, list[float]] = {}

    def median_ms(name: str, call: Callable[[], object]) -> float:
        before_s = processor_s(pids)
        times_ms = each_ms(call, CALLS)
        used_ms.setdefault(name, []).append(1e3 * (processor_s(pids) - before_s) / CALLS)
        return median(times_ms)

    def versus(name: str, baseline: Callable[[], Any], call: Callable[[], object]) -> None:
        plain_ms = partial(median_ms, f"plain {name}", lambda: ray.get(baseline()))
        cases = {name: partial(median_ms, name, call)}
        compare(report, trials, plain_ms, "over_plain", cases, "large_state")

    def draw_by_query() -> object:
        return durable.take(rng.choice(CAPACITY, DRAWN, replace=False).tolist())

    versus("draw", partial(plain.sample.remote, DRAWN), partial(durable.sample, DRAWN))
    report.details["large_state.draw_by_query"] = median(
        median_ms("draw by query", draw_by_query) for _trial in range(trials)
    )
    versus("add", partial(plain.add.remote, items), partial(durable.add, items))
    report.details["large_state.replay_buffer.processor_ms"] = {
        name: sum(each) / len(each) for name, each in used_ms.items()
    }
