"""Measures a healthy island's idle cost, and checks for spurious elections.

The possible triggers are a busy machine and a long-running method.
"""

import os
import subprocess
import sys
import time
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.bare_chain import Plain
from benchmarks.counters import CITIZENS, CheckedCounter, local_ray, processor_s
from benchmarks.report import Report
from paxos_ray.transport.ray_calls import actors_of

NAME = "calm"
STARTED_S = 8.0  # long enough for the deputy to start
IDLE_S = 25.0
LONG_CALLS = 3


@paxos_ray.replicated
class Slow:
    """An object with a long-running method."""

    def compute(self) -> None:
        """Keep the CPU busy for a second."""
        until = time.thread_time() + 1
        while time.thread_time() < until:
            pass


def measure(console: Console, minutes: float, busy: int) -> Report:
    """Measure an idle island, then call it for `minutes` while `busy` processes spin."""
    warnings.filterwarnings("ignore", "Slow ", paxos_ray.NotDeterministic)  # no time is stored
    with local_ray():
        island = paxos_ray.launch(NAME, CITIZENS, progress=False)
        try:
            report = _idle(console)
            checked, slow = CheckedCounter(island), paxos_ray.typed(island.deploy("slow", Slow))
            before = len(island.status().governments)
            for _ in range(LONG_CALLS):
                slow.compute()
            island.settled()  # followers run the method after the leader
            console.print(f"calm: {busy} busy processes for {minutes:g} min", highlight=False)
            with spinning(busy):
                until = time.monotonic() + 60 * minutes
                while time.monotonic() < until:
                    checked.increment()
                    time.sleep(0.01)
            report.figures["calm.elections"] = len(island.status().governments) - before
            report.details["calm.increments"] = checked.expected
            return report
        finally:
            island.shutdown()


def _idle(console: Console) -> Report:
    """Compare the island's Ray actors with the same number of plain actors, concurrently."""
    time.sleep(STARTED_S)
    own = list(actors_of(NAME, "").values())
    actor: Any = ray.remote(num_cpus=0)
    plain = [actor(Plain).remote() for _ in own]
    pids = [pids_of(own), pids_of(plain)]
    console.print(f"calm: {len(own)} actors idle for {IDLE_S:g} s", highlight=False)
    before = [processor_s(each) for each in pids]
    time.sleep(IDLE_S)
    ours, theirs = (
        100 * (processor_s(each) - used_s) / IDLE_S
        for each, used_s in zip(pids, before, strict=True)
    )
    details: Any = {"calm.plain_idle_percent": theirs, "calm.idle_over_plain": ours / theirs}
    return Report({"calm.idle_percent": ours}, details)


def pids_of(actors: Iterable[Any]) -> list[int]:
    """Return the actors' process IDs."""
    return list(ray.get([actor.__ray_call__.remote(lambda _: os.getpid()) for actor in actors]))


@contextmanager
def spinning(count: int) -> Iterator[None]:
    """Run `count` CPU-bound processes for the duration of the context."""
    processes = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.wait()
