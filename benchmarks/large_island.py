"""A stored island with gigabytes in durable actors: the memory of its citizens, and the time to get
a killed leader back, to shut down, to start again, and to add a citizen."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from benchmarks.size.memory import Memory, of_family_mib
from benchmarks.size.steps import await_whole

STATE_BYTES = 100_000
BATCH = 100
LIMIT_S = 900.0
REST_S = 5.0


class Document:
    """An actor with a state that cannot be compressed."""

    def write(self, size: int) -> None:
        """Replace the state."""
        self.content = os.urandom(size)

    def size(self) -> int:
        """The bytes of the state."""
        return len(self.content)


def measure(console: Console, gigabytes: float) -> Report:
    """Measure on a new local Ray, with files in the working directory."""
    count = round(gigabytes * 1e9 / STATE_BYTES)
    steps = _Steps(console, count * STATE_BYTES / 2**20)
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as directory, local_ray():
        storage = Path(directory).resolve()
        launch = partial(paxos_ray.launch, "large", CITIZENS, storage=storage, progress=False)
        island = launch()
        with steps.measured("fill", _pids(island)):
            _fill(island.actors("documents", Document, cache_bytes=16 << 20), count)
        time.sleep(REST_S)
        rest_mib = max(map(of_family_mib, _pids(island)))
        with steps.measured("kill", _pids(island)) as memory:
            _kill_leader(island)
            memory.citizens += _pids(island)
        with steps.measured("shutdown", _pids(island)):
            island.shutdown()
        with steps.measured("restart", []) as memory:
            island = launch()
            memory.citizens += _pids(island)
        with steps.measured("join", _pids(island)) as memory:
            island.scale(CITIZENS + 1, timeout_s=LIMIT_S, progress=False)
            memory.citizens += _pids(island)
        if island.actors("documents")[count - 1].size() != STATE_BYTES:
            raise RuntimeError("the restarted island lacks the last actor's state")
    report = Report()
    report.figures["actors.large_memory"] = steps.peaks["kill"]
    report.figures["actors.large_back_over_restart"] = steps.times["kill"] / steps.times["restart"]
    report.details["actors.large_peaks"] = {"rest": rest_mib / steps.state_mib, **steps.peaks}
    report.details["actors.large_s"] = steps.times
    return report


class _Steps:
    """The seconds of each step, and the highest memory of a citizen in it ÷ the state."""

    def __init__(self, console: Console, state_mib: float) -> None:
        self.state_mib = state_mib
        self.times: dict[str, float] = {}
        self.peaks: dict[str, float] = {}
        self._console = console

    @contextmanager
    def measured(self, name: str, pids: list[int]) -> Iterator[Memory]:
        self._console.print(f"a large island: {name}")
        with Memory(pids) as memory:
            began = time.perf_counter()
            yield memory
            self.times[name] = time.perf_counter() - began
            self.peaks[name] = memory.peak_mib() / self.state_mib


def _fill(actors: Any, count: int) -> None:
    for first in range(0, count, BATCH):
        keys = range(first, min(first + BATCH, count))
        for response in [actors[key].write.remote(STATE_BYTES) for key in keys]:
            response.result(LIMIT_S)


def _kill_leader(island: paxos_ray.Island) -> None:
    """Kill the leader, and keep writing until all voters have applied a later write."""
    leader, counter = island.government().leader, island.counter("writes")
    (pid,) = (each.pid for each in island.status().citizens if each.id == leader and each.pid)
    os.kill(pid, signal.SIGKILL)  # a worker of the Ray that was started here
    deadline, written = time.monotonic() + LIMIT_S, None
    while time.monotonic() < deadline:
        counter.increment(1, timeout_s=LIMIT_S)
        applied = [each.applied for each in island.status(timeout_s=2).citizens if each.applied]
        if written is not None and sum(position >= written for position in applied) >= CITIZENS:
            return await_whole(island, LIMIT_S)
        written = max(applied, default=None)
        time.sleep(0.2)
    raise TimeoutError("the killed leader is not back")


def _pids(island: paxos_ray.Island) -> list[int]:
    return [citizen.pid for citizen in island.status().citizens if citizen.pid is not None]
