"""Benchmarks the Legislator without Ray or a network.

Changes to the core show up here first.
"""

import json
import subprocess
import sys
from statistics import median
from time import perf_counter
from typing import TypedDict

from rich.console import Console

from benchmarks import linearizability
from benchmarks.pure_island import PureIsland
from benchmarks.report import Report
from tests.simulator.seeds import run_schedule

BATCH = 2_000
BODY = b"increment"
SCHEDULES = 40
SMALL, LARGE = 10_000, 1_000_000


class Growth(TypedDict):
    """The output of a growth run: CPU seconds per entry, and peak resident memory."""

    s_per_entry: float
    peak_mib: float


def queued(island: PureIsland, batches: int) -> float:
    """Return entries per second in batches of 2,000. Every Legislator learns each entry."""
    bodies = [BODY] * BATCH
    started = perf_counter()
    for _ in range(batches):
        last = island.enqueue(bodies)
        if not island.learned_by_all(last):
            raise RuntimeError(f"a Legislator has not learned {last}")
    return batches * BATCH / (perf_counter() - started)


def one_at_a_time(island: PureIsland, entries: int) -> float:
    """Return entries per second when each waits for all Legislators to learn the previous one."""
    started = perf_counter()
    for _ in range(entries):
        last = island.enqueue([BODY])
        if not island.learned_by_all(last):
            raise RuntimeError(f"a Legislator has not learned {last}")
    return entries / (perf_counter() - started)


def simulated(schedules: range) -> float:
    """Return the simulator's messages per second, with all checks enabled."""
    started = perf_counter()
    summaries = [run_schedule(seed) for seed in schedules]
    elapsed = perf_counter() - started
    failed = [summary.seed for summary in summaries if summary.failure is not None]
    if failed:
        raise RuntimeError(f"schedules failed: {failed}")
    return sum(summary.messages for summary in summaries) / elapsed


def growth(entries: int) -> Growth:
    """Write `entries` entries in a new process, to isolate their peak memory usage."""
    command = [sys.executable, "-m", "benchmarks.growth", str(entries)]
    printed = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    measured: Growth = json.loads(printed)
    return measured


def measure(console: Console, trials: int, rounds: int) -> Report:
    """Run all core benchmarks, interleaving trials because the machine's speed varies.

    `trials` is the number of throughput trials. `rounds` is the number of growth comparisons, each
    with one large run between small ones; 0 skips them.
    """
    report = Report()
    island = PureIsland()
    queued(island, 2)
    rates: dict[str, list[float]] = {
        "core.queued_per_s": [],
        "core.one_at_a_time_per_s": [],
        "core.simulated_messages_per_s": [],
    }
    for trial in range(trials):
        console.print(f"core: trial {trial + 1} of {trials}", highlight=False)
        rates["core.queued_per_s"].append(queued(island, 10))
        rates["core.one_at_a_time_per_s"].append(one_at_a_time(island, 2_000))
        seeds = range(trial * SCHEDULES, (trial + 1) * SCHEDULES)
        rates["core.simulated_messages_per_s"].append(simulated(seeds))
    for key, values in rates.items():
        report.figures[key] = median(values)
        report.details[f"{key}.trials"] = values
    seconds = [linearizability.seconds(linearizability.history(n)) for n in range(min(trials, 3))]
    report.figures["core.linearizability_10k_s"] = median(seconds)
    report.details["core.linearizability_10k_s.trials"] = seconds
    if rounds:
        _grow(report, rounds, console)
    return report


def _grow(report: Report, rounds: int, console: Console) -> None:
    ratios, peaks = [], {SMALL: 0.0, LARGE: 0.0}
    for round_number in range(rounds):
        console.print(f"core: growth, round {round_number + 1} of {rounds}", highlight=False)
        small = [growth(SMALL) for _ in range(3)]
        large = growth(LARGE)
        small += [growth(SMALL) for _ in range(3)]
        ratios.append(large["s_per_entry"] / median(run["s_per_entry"] for run in small))
        peaks[LARGE] = max(peaks[LARGE], large["peak_mib"])
        peaks[SMALL] = max(peaks[SMALL], *(run["peak_mib"] for run in small))
    report.figures["core.growth"] = median(ratios)
    report.details["core.growth.rounds"] = ratios
    report.details["core.growth.peak_mib"] = {str(size): peak for size, peak in peaks.items()}
