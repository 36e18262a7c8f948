"""Benchmarks of replicated counters on Ray. Each one is compared with its baseline in the same
run."""

from __future__ import annotations

import io
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from pathlib import Path
from secrets import token_bytes
from statistics import median
from tempfile import TemporaryDirectory
from threading import Timer
from time import perf_counter, sleep

import ray
from rich.console import Console

import paxos_ray
from benchmarks import bare_chain
from benchmarks.bare_chain import Call
from benchmarks.report import Report

CITIZENS = 3
SAMPLES = 60  # calls of a kind in a trial
PLAIN_CALLS = 5_000
INCREMENTS = 50_000
WHOLE_S = 120.0  # how long an island may take to replace lost citizens
BUSY_S = 0.05  # how long increments go on before a process is killed
PATIENCE_S = 60.0  # how long to wait for an answer


class Till:
    """A counter of an island, and its expected value. Raises an error if an increment is lost."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.counter = island.counter("benchmark")
        self.expected = 0

    def increment(self) -> int:
        """Make one increment, and wait for it."""
        self.expected += 1
        total = self.counter.increment.remote(1).result(timeout_s=PATIENCE_S)
        if total != self.expected:
            raise RuntimeError(f"the counter is at {total}, {self.expected} were acknowledged")
        return total

    def pipeline(self, increments: int) -> None:
        """Make this many increments at once, and wait for all."""
        responses = [self.counter.increment.remote(1) for _ in range(increments)]
        self.expected += increments
        totals = [response.result(timeout_s=PATIENCE_S) for response in responses]
        if totals[-1] != self.expected:
            raise RuntimeError(f"the counter is at {totals[-1]}, {self.expected} were acknowledged")


@paxos_ray.replicated
class Tally:
    """An object of a user's class."""

    def __init__(self) -> None:
        self.total = 0

    def add(self, n: int) -> int:
        """Add `n`, and return the total."""
        self.total += n
        return self.total


def measure(console: Console, trials: int, kills: int) -> Report:
    """Run all benchmarks of counters, on a new local Ray. Trials of different kinds alternate."""
    with local_ray():
        island = paxos_ray.launch("benchmark", citizens=CITIZENS, progress=False)
        try:
            till = Till(island)
            report = Report()
            _compare(report, island, till, trials, console)
            _use_ray(report, trials, console)
            _record(report, till, 3 * trials, console)
            _sign(report, till, trials, console)
            leader = partial(failover_ms, island, till, leader_pid)
            _kill(report, "counters.failover_ms", leader, kills, console)
            coordinator = partial(longest_wait_ms, island, till, coordinator_pid)
            _kill(report, "counters.coordinator_failover_ms", coordinator, kills, console)
            return report
        finally:
            island.shutdown()


def _kill(
    report: Report, key: str, pause_ms: Callable[[], float], kills: int, console: Console
) -> None:
    pauses = []
    for kill in range(kills):
        console.print(f"{key}: {kill + 1} of {kills}", highlight=False)
        pauses.append(pause_ms())
    report.figures[key] = pauses


@contextmanager
def quiet_ray() -> Iterator[None]:
    """A context that hides output, unless there is an error: Ray prints much about killed
    processes."""
    output = io.StringIO()
    try:
        with redirect_stdout(output), redirect_stderr(output):
            yield
    except BaseException:
        sys.stderr.write(output.getvalue())
        raise


@contextmanager
def local_ray() -> Iterator[None]:
    """A context with a new local Ray, whose output is hidden."""
    with quiet_ray():
        ray.init(
            address="local",
            include_dashboard=False,
            log_to_driver=False,
            logging_level=logging.ERROR,
        )
        try:
            yield
        finally:
            ray.shutdown()


def _compare(
    report: Report, island: paxos_ray.Island, till: Till, trials: int, console: Console
) -> None:
    """Compare latencies and rates within each trial, so that the speed of the machine cancels
    out."""
    plain, chain, pipeline = bare_chain.start()
    tally, lock = paxos_ray.typed(island.deploy("tally", Tally)), island.lock("lock")

    calls: dict[str, Call] = {
        "plain": plain,
        "bare_chain": chain,
        "increment": till.increment,
        "value": till.counter.value,
        "object": lambda: tally.add(1),
        "lock": lambda: lock.release(lock.acquire()),
    }
    for warm in calls.values():
        p50_ms(warm)
    pipeline(PLAIN_CALLS)
    till.pipeline(INCREMENTS // 5)
    rows: list[dict[str, float]] = []
    for trial in range(trials):
        console.print(f"counters: trial {trial + 1} of {trials}", highlight=False)
        rows.append(
            {
                **{f"{name}_p50_ms": p50_ms(call) for name, call in calls.items()},
                "plain_per_s": rate(pipeline, PLAIN_CALLS),
                "increments_per_s": rate(till.pipeline, INCREMENTS),
            }
        )
    for key, above, below in (
        ("increment_p50_over_plain", "increment_p50_ms", "plain_p50_ms"),
        ("increment_p50_over_bare_chain", "increment_p50_ms", "bare_chain_p50_ms"),
        ("value_p50_over_plain", "value_p50_ms", "plain_p50_ms"),
        ("object_p50_over_plain", "object_p50_ms", "plain_p50_ms"),
        ("lock_p50_over_plain", "lock_p50_ms", "plain_p50_ms"),
        ("pipelined_over_plain", "increments_per_s", "plain_per_s"),
    ):
        ratios = [row[above] / row[below] for row in rows]
        report.figures[f"counters.{key}"] = median(ratios)
        report.details[f"counters.{key}.trials"] = ratios
    for key in rows[0]:
        report.details[f"counters.{key}"] = median(row[key] for row in rows)


def _use_ray(report: Report, trials: int, console: Console) -> None:
    """Compare an increment on an island without lines, whose processes call each other by Ray."""
    plain, *_ = bare_chain.start()
    island = paxos_ray.launch("by-ray", CITIZENS, lines=False, progress=False)
    try:
        till, ratios = Till(island), []
        for trial in range(trials + 1):  # the first one is not counted
            console.print(f"counters: without lines, {trial} of {trials}", highlight=False)
            ratios.append(p50_ms(till.increment) / p50_ms(plain))
    finally:
        island.shutdown()
    report.figures["counters.increment_by_ray_p50_over_plain"] = median(ratios[1:])
    report.details["counters.increment_by_ray_p50_over_plain.trials"] = ratios[1:]


def _record(report: Report, till: Till, trials: int, console: Console) -> None:
    """Compare pipelined increments of an island that records with those of one that does not."""
    with TemporaryDirectory() as directory:
        island = paxos_ray.launch("recorded", CITIZENS, record=directory, progress=False)
        _beside(report, island, "recorded", till, "unrecorded", trials, console)


def _sign(report: Report, till: Till, trials: int, console: Console) -> None:
    """The same for an island with a secret, which signs its messages."""
    island = paxos_ray.launch("secret", CITIZENS, secret=token_bytes(), progress=False)
    _beside(report, island, "secret", till, "open", trials, console)


def _beside(
    report: Report,
    island: paxos_ray.Island,
    name: str,
    till: Till,
    other: str,
    trials: int,
    console: Console,
) -> None:
    """Compare the rates of two islands, and shut down `island`. Their order alternates, because the
    speed of the machine varies by more than the difference."""
    try:
        tills = {name: Till(island), other: till}
        for warm in tills.values():
            warm.pipeline(INCREMENTS // 5)
        rates: dict[str, list[float]] = {each: [] for each in tills}
        for trial in range(trials):
            console.print(f"counters: {name}, {trial + 1} of {trials}", highlight=False)
            for each in sorted(tills, reverse=trial % 2 == 0):
                rates[each].append(rate(tills[each].pipeline, INCREMENTS))
    finally:
        island.shutdown()
    ratios = [above / below for above, below in zip(rates[name], rates[other], strict=True)]
    report.figures[f"counters.{name}_over_{other}"] = median(ratios)
    report.details[f"counters.{name}_over_{other}.trials"] = ratios
    for each, measured in rates.items():
        report.details[f"counters.{each}_per_s"] = median(measured)


def p50_ms(call: Call) -> float:
    """The median latency of calls that are made one after the other, in ms."""
    times = []
    for _ in range(SAMPLES):
        started = perf_counter()
        call()
        times.append(perf_counter() - started)
    sleep(0.05)  # so that work in the background does not slow down the next kind of call
    return 1e3 * median(times)


def rate(pipeline: Callable[[int], None], calls: int) -> float:
    """Pipelined calls per second."""
    started = perf_counter()
    pipeline(calls)
    elapsed = perf_counter() - started
    sleep(0.2)
    return calls / elapsed


def processor_s(pids: Iterable[int]) -> float:
    """The processor time that these processes have used, in seconds."""
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def failover_ms(
    island: paxos_ray.Island, till: Till, victim: Callable[[paxos_ray.Island], int]
) -> float:
    """Kill a process of a complete island. Returns how many ms pass until the next increment is
    acknowledged."""
    wait_until_whole(island)
    till.increment()
    pid = victim(island)
    os.kill(pid, signal.SIGKILL)  # a worker of the Ray that was started here
    killed = perf_counter()
    till.increment()
    return 1e3 * (perf_counter() - killed)


def longest_wait_ms(
    island: paxos_ray.Island, till: Till, victim: Callable[[paxos_ray.Island], int]
) -> float:
    """Kill a process of a complete island while increments go on, so that it probably dies with a
    message. Returns the longest time that an increment has taken, in ms."""
    wait_until_whole(island)
    killer = Timer(BUSY_S, os.kill, (victim(island), signal.SIGKILL))
    longest_s, killed = 0.0, False
    killer.start()
    while not killed:
        killed, began = not killer.is_alive(), perf_counter()
        till.increment()
        longest_s = max(longest_s, perf_counter() - began)
    return 1e3 * longest_s


def wait_until_whole(island: paxos_ray.Island) -> None:
    """Wait until dead citizens are replaced, and all have applied the same entries."""
    status = island.settled(timeout_s=WHOLE_S)
    if len(status.citizens) != CITIZENS or not all(each.alive for each in status.citizens):
        raise RuntimeError(f"the island is incomplete: {status}")
    sleep(0.5)  # until work in the background is done


def leader_pid(island: paxos_ray.Island) -> int:
    """The process id of the leader."""
    leader = island.status().leader
    if leader is None or leader.pid is None:
        raise RuntimeError("the island has no leader")
    return leader.pid


def coordinator_pid(island: paxos_ray.Island) -> int:
    """The process id of the coordinator."""
    return island.status().coordinator.pid
