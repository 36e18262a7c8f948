"""Benchmarks replicated counters on Ray against baselines from the same run."""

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
SAMPLES = 60  # calls of each kind per trial
PLAIN_CALLS = 5_000
INCREMENTS = 50_000
WHOLE_S = 120.0  # how long an island may take to replace lost citizens
BUSY_S = 0.05  # how long to increment before killing a process
PATIENCE_S = 60.0  # response timeout


class CheckedCounter:
    """An island counter and its expected value. Raises an error if an increment is lost."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.counter = island.counter("benchmark")
        self.expected = 0

    def increment(self) -> int:
        """Increment the counter and wait for the result."""
        self.expected += 1
        total = self.counter.increment.remote(1).result(timeout_s=PATIENCE_S)
        if total != self.expected:
            raise RuntimeError(f"the counter is at {total}, {self.expected} were acknowledged")
        return total

    def pipeline(self, increments: int) -> None:
        """Send all increments without waiting, then wait for their results."""
        responses = [self.counter.increment.remote(1) for _ in range(increments)]
        self.expected += increments
        totals = [response.result(timeout_s=PATIENCE_S) for response in responses]
        if totals[-1] != self.expected:
            raise RuntimeError(f"the counter is at {totals[-1]}, {self.expected} were acknowledged")


@paxos_ray.replicated
class Tally:
    """A user-defined replicated class."""

    def __init__(self) -> None:
        self.total = 0

    def add(self, n: int) -> int:
        """Add `n`, and return the total."""
        self.total += n
        return self.total


def measure(console: Console, trials: int, kills: int) -> Report:
    """Run all counter benchmarks on a new local Ray instance, with interleaved trials."""
    with local_ray():
        island = paxos_ray.launch("benchmark", citizens=CITIZENS, progress=False)
        try:
            checked = CheckedCounter(island)
            report = Report()
            _compare(report, island, checked, trials, console)
            _use_ray(report, trials, console)
            _record(report, checked, 3 * trials, console)
            _sign(report, checked, trials, console)
            leader = partial(failover_ms, island, checked, leader_pid)
            _kill(report, "counters.failover_ms", leader, kills, console)
            coordinator = partial(longest_wait_ms, island, checked, coordinator_pid)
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
    """Hide output unless an error occurs, because Ray is verbose about killed processes."""
    output = io.StringIO()
    try:
        with redirect_stdout(output), redirect_stderr(output):
            yield
    except BaseException:
        sys.stderr.write(output.getvalue())
        raise


@contextmanager
def local_ray() -> Iterator[None]:
    """Run a new local Ray instance with its output hidden."""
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
    report: Report, island: paxos_ray.Island, checked: CheckedCounter, trials: int, console: Console
) -> None:
    """Compare latency and throughput within each trial, so that machine speed cancels out."""
    plain, chain, pipeline = bare_chain.start()
    tally, lock = paxos_ray.typed(island.deploy("tally", Tally)), island.lock("lock")

    calls: dict[str, Call] = {
        "plain": plain,
        "bare_chain": chain,
        "increment": checked.increment,
        "value": checked.counter.value,
        "object": lambda: tally.add(1),
        "lock": lambda: lock.release(lock.acquire()),
    }
    for warm in calls.values():
        p50_ms(warm)
    pipeline(PLAIN_CALLS)
    checked.pipeline(INCREMENTS // 5)
    rows: list[dict[str, float]] = []
    for trial in range(trials):
        console.print(f"counters: trial {trial + 1} of {trials}", highlight=False)
        rows.append(
            {
                **{f"{name}_p50_ms": p50_ms(call) for name, call in calls.items()},
                "plain_per_s": rate(pipeline, PLAIN_CALLS),
                "increments_per_s": rate(checked.pipeline, INCREMENTS),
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
    """Measure an increment without lines, where the processes communicate through Ray calls."""
    plain, *_ = bare_chain.start()
    island = paxos_ray.launch("by-ray", CITIZENS, lines=False, progress=False)
    try:
        checked, ratios = CheckedCounter(island), []
        for trial in range(trials + 1):  # the first is a warm-up
            console.print(f"counters: without lines, {trial} of {trials}", highlight=False)
            ratios.append(p50_ms(checked.increment) / p50_ms(plain))
    finally:
        island.shutdown()
    report.figures["counters.increment_by_ray_p50_over_plain"] = median(ratios[1:])
    report.details["counters.increment_by_ray_p50_over_plain.trials"] = ratios[1:]


def _record(report: Report, checked: CheckedCounter, trials: int, console: Console) -> None:
    """Compare pipelined increments with and without recording."""
    with TemporaryDirectory() as directory:
        island = paxos_ray.launch("recorded", CITIZENS, record=directory, progress=False)
        _beside(report, island, "recorded", checked, "unrecorded", trials, console)


def _sign(report: Report, checked: CheckedCounter, trials: int, console: Console) -> None:
    """Compare pipelined increments with and without a secret, which enables message signing."""
    island = paxos_ray.launch("secret", CITIZENS, secret=token_bytes(), progress=False)
    _beside(report, island, "secret", checked, "open", trials, console)


def _beside(
    report: Report,
    island: paxos_ray.Island,
    name: str,
    checked: CheckedCounter,
    other: str,
    trials: int,
    console: Console,
) -> None:
    """Compare the throughput of two islands, then shut down `island`.

    Their order alternates, because machine noise exceeds the difference between them.
    """
    try:
        checked_counters = {name: CheckedCounter(island), other: checked}
        for warm in checked_counters.values():
            warm.pipeline(INCREMENTS // 5)
        rates: dict[str, list[float]] = {each: [] for each in checked_counters}
        for trial in range(trials):
            console.print(f"counters: {name}, {trial + 1} of {trials}", highlight=False)
            for each in sorted(checked_counters, reverse=trial % 2 == 0):
                rates[each].append(rate(checked_counters[each].pipeline, INCREMENTS))
    finally:
        island.shutdown()
    ratios = [above / below for above, below in zip(rates[name], rates[other], strict=True)]
    report.figures[f"counters.{name}_over_{other}"] = median(ratios)
    report.details[f"counters.{name}_over_{other}.trials"] = ratios
    for each, measured in rates.items():
        report.details[f"counters.{each}_per_s"] = median(measured)


def p50_ms(call: Call) -> float:
    """Return the median latency of sequential calls, in ms."""
    times = []
    for _ in range(SAMPLES):
        started = perf_counter()
        call()
        times.append(perf_counter() - started)
    sleep(0.05)  # keep background work from slowing down the next measurement
    return 1e3 * median(times)


def rate(pipeline: Callable[[int], None], calls: int) -> float:
    """Return pipelined calls per second."""
    started = perf_counter()
    pipeline(calls)
    elapsed = perf_counter() - started
    sleep(0.2)
    return calls / elapsed


def processor_s(pids: Iterable[int]) -> float:
    """Return the total CPU time that these processes have used, in seconds."""
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def failover_ms(
    island: paxos_ray.Island, checked: CheckedCounter, victim: Callable[[paxos_ray.Island], int]
) -> float:
    """Kill a process of a healthy island and return the ms until an increment succeeds."""
    wait_until_whole(island)
    checked.increment()
    pid = victim(island)
    os.kill(pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
    killed = perf_counter()
    checked.increment()
    return 1e3 * (perf_counter() - killed)


def longest_wait_ms(
    island: paxos_ray.Island, checked: CheckedCounter, victim: Callable[[paxos_ray.Island], int]
) -> float:
    """Kill a process of a healthy island under load and return the maximum latency in ms.

    The load makes it likely that the process dies with a message in flight.
    """
    wait_until_whole(island)
    killer = Timer(BUSY_S, os.kill, (victim(island), signal.SIGKILL))
    longest_s, killed = 0.0, False
    killer.start()
    while not killed:
        killed, began = not killer.is_alive(), perf_counter()
        checked.increment()
        longest_s = max(longest_s, perf_counter() - began)
    return 1e3 * longest_s


def wait_until_whole(island: paxos_ray.Island) -> None:
    """Wait until dead citizens are replaced, and all have applied the same entries."""
    status = island.settled(timeout_s=WHOLE_S)
    if len(status.citizens) != CITIZENS or not all(each.alive for each in status.citizens):
        raise RuntimeError(f"the island is incomplete: {status}")
    sleep(0.5)  # let background work finish


def leader_pid(island: paxos_ray.Island) -> int:
    """Return the leader's process ID."""
    leader = island.status().leader
    if leader is None or leader.pid is None:
        raise RuntimeError("the island has no leader")
    return leader.pid


def coordinator_pid(island: paxos_ray.Island) -> int:
    """Return the coordinator's process ID."""
    return island.status().coordinator.pid
