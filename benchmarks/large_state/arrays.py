"""An actor that holds a large array, compared with a plain Ray actor that saves itself."""

import os
import pickle
import signal
from collections.abc import Callable
from functools import partial
from itertools import count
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
from benchmarks.size.memory import resident_mib, shared_mib

STATE_BYTES = 64_000_000
GRADIENT_BYTES = 50_000_000
COLUMNS = 128
CALLS = 5  # in each trial
CITIZENS = 3


class Table:
    """An array of weights, which is empty at first."""

    def __init__(self) -> None:
        self.values = np.zeros((0, COLUMNS))

    def fill(self, size: int) -> None:
        """Replace the array with about `size` random bytes."""
        self.values = _random(size)

    def change(self, row: int) -> None:
        """Change one row."""
        self.values[row] += 1

    def apply(self, gradient: Any) -> None:
        """Change all rows."""
        self.values -= 0.5 * gradient

    @paxos_ray.query
    def pid(self) -> int:
        """Return the ID of the actor's process."""
        return os.getpid()


class Saver(Table):
    """A plain Ray actor that pickles itself to one file and syncs it."""

    def change_and_save(self, row: int, path: Path) -> None:
        """Change one row durably."""
        self.change(row)
        _write(path, partial(pickle.dump, vars(self), protocol=5))


def _random(size: int) -> Any:
    return np.random.default_rng(0).random((size // (8 * COLUMNS), COLUMNS))


def _write(path: Path, write: Callable[[Any], object]) -> None:
    with path.open("wb") as file:
        write(file)
        file.flush()
        os.fsync(file.fileno())


def _private_mib(pid: int) -> float:
    """Return a process's memory, without the pages of Ray's object store that it has touched."""
    return resident_mib(pid) - shared_mib(pid)


def _median_ms(call: Callable[[], object], calls: int = CALLS) -> float:
    return median(each_ms(call, calls))


def measure(report: Report, trials: int, island: paxos_ray.Island, directory: Path) -> None:
    """Measure a small change, a query, the host's memory, and a load on a new host."""
    versus = partial(compare, report, trials, prefix="large_state")
    tables = island.actors("tables", Table, hosts=1)
    table, small = tables["large"], tables["small"]
    host = small.pid()
    small.fill(8 * COLUMNS)  # this imports what the large actor will need
    empty_mib = _private_mib(host)
    remote: Any = ray.remote(num_cpus=0)
    saver = remote(Saver).remote()
    ray.get(saver.fill.remote(STATE_BYTES))
    table.fill(STATE_BYTES)
    path = directory / "saved"

    def save() -> None:
        ray.get(saver.change_and_save.remote(7, path))

    change = partial(table.change, 7)
    versus(partial(_median_ms, save), "over_saver", {"row": partial(_median_ms, change)})
    citizens = [citizen.pid for citizen in island.status().citizens if citizen.pid]
    pids = [host, ray.get(saver.pid.remote()), *citizens]
    for name, call in ("row", change), ("saver", save), ("query", table.pid):
        before_s = processor_s(pids)
        each_ms(call, 4 * CALLS)
        used_ms = 1e3 * (processor_s(pids) - before_s) / (4 * CALLS)
        report.details[f"large_state.{name}.processor_ms"] = used_ms

    first, second = (_random(STATE_BYTES).tobytes() for _ in range(2))

    def allowance_ms() -> float:
        return 2 * _median_ms(lambda: first == second) + _median_ms(small.pid)

    versus(allowance_ms, "over_allowance", {"query": partial(_median_ms, table.pid)})
    growth = (_private_mib(host) - empty_mib) * 2**20
    report.figures["large_state.host_memory_over_state"] = [growth / STATE_BYTES]

    def load_ms() -> float:
        os.kill(small.pid(), signal.SIGKILL)
        small.pid()  # so that the new host's start does not count
        return _median_ms(table.pid, 1)

    unpickle_ms = partial(_median_ms, lambda: pickle.loads(path.read_bytes()))
    versus(unpickle_ms, "over_file", {"load": load_ms})


def measure_gradient(
    report: Report, trials: int, island: paxos_ray.Island, directory: Path
) -> None:
    """Measure a call that changes the whole array, with an idempotency key."""
    server = island.actors("servers", Table, hosts=1)[0]
    server.fill(GRADIENT_BYTES)
    gradient = _random(GRADIENT_BYTES)
    batches = count()

    def write_files() -> None:
        for number in range(CITIZENS):
            _write(directory / f"file {number}", lambda file: file.write(gradient))

    def apply() -> None:
        server.apply.options(idempotency_key=f"batch {next(batches)}")(gradient)

    cases = {"gradient": partial(_median_ms, apply, 2)}
    compare(report, trials, partial(_median_ms, write_files, 2), "over_files", cases, "large_state")
