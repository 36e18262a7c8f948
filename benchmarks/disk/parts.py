"""The parts of the disk benchmark.

An island is measured at a tenth of its size and again at full size.
"""

import shutil
import warnings
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from random import sample
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter

from rich.console import Console

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.disk import waits, workload
from benchmarks.disk.copied_runs import RunCopier
from benchmarks.disk.subject import Subject, seconds
from benchmarks.releases.compare import add_rates
from benchmarks.report import Report
from benchmarks.size.memory import Memory

PARTS = ("bytes", "runs", "overwrite", "release", "join")
KILLS = 3
COLD_CALLS = 300
OVERWRITES = 5
SMALL_RESULT_BYTES = 16

# This estimate and the next two are used only to check for free disk space.
_SMALL_RUN_BYTES = 1_500
_FILES_OVER_STATE = 1.7
_LOG_BYTES = 400e6
_PROGRESS_LINES = 10
_WARM_UP_RUNS = 100
_MAX_TIMED_RUNS = 10_000

Results = dict[str, float]


class Refused(Exception):
    """The benchmark cannot run with these options, or on this disk."""


@dataclass(frozen=True)
class Options:
    """The options of `python -m benchmarks disk`."""

    parts: list[str]
    state_bytes: int
    runs: int
    items: int
    pairs: int
    limits: paxos_ray.Limits

    def check(self) -> None:
        """Raise `Refused` if a part is unknown or there is not enough disk space."""
        if unknown := sorted(set(self.parts) - set(PARTS)):
            raise Refused(f"unknown part {unknown[0]!r}: choose from {', '.join(PARTS)}")
        states = {
            "bytes": self.state_bytes,
            "runs": self.runs * _SMALL_RUN_BYTES,
            "join": self.runs * _SMALL_RUN_BYTES,
            "overwrite": self.state_bytes // 10,
        }
        largest = max(states.get(part, 0) for part in self.parts)
        # The joining citizen, the copy and the backup never overlap, so one extra share is enough.
        needed = (CITIZENS + 1) * (_FILES_OVER_STATE * largest + _LOG_BYTES)
        if (free := shutil.disk_usage(".").free) < needed:
            raise Refused(
                f"this needs {needed / 1e9:,.1f} GB in the working directory, "
                f"but only {free / 1e9:,.1f} GB are free"
            )


class Benchmark:
    """Adds results to `report`, and prints each as soon as it is available."""

    def __init__(self, console: Console, options: Options) -> None:
        self.report = Report()
        self._console = console
        self._options = options

    def run(self) -> None:
        """Run each selected part on a new local Ray instance. May raise `Refused`."""
        self._options.check()
        warnings.simplefilter("ignore", paxos_ray.SharedDisk)
        parts = (self._bytes, self._runs, self._overwrite, self._release, self._join)
        for name in self._options.parts:
            parts[PARTS.index(name)]()

    def _bytes(self) -> None:
        """Measure a state that is half runs and half collections."""
        half = self._options.state_bytes // 2
        keys = workload.new_keys(max(10, half // workload.ACCOUNT_BYTES))
        shape = (half // workload.RUN_BYTES, workload.RUN_STEPS, workload.VALUE_BYTES)
        with self._subject() as subject:
            self._compare(subject, "bytes", keys, *shape)
            with self._part("calls to actors on disk"):
                call_ms = subject.call_ms(sample(keys, min(COLD_CALLS, len(keys))))
                self._add_ratio("cold_over_warm_call", "ms", call_ms, "cold", "warm")
            with self._part("waits during checkpoints"):
                wait_ms = waits.around_checkpoints_ms(subject, keys)
                self._add_ratio("checkpoint_wait", "ms", wait_ms, "during", "without")
            if self._options.items:
                with self._part(f"waits during clear() of {self._options.items:,} items"):
                    during_ms = waits.during_clear_ms(subject, keys, self._options.items)
                    wait_ms = {**wait_ms, "during": during_ms}
                    self._add_ratio("clear_wait", "ms", wait_ms, "during", "without")

    def _runs(self) -> None:
        with self._subject() as subject:
            self._compare(subject, "runs", [], self._options.runs, 1, SMALL_RESULT_BYTES)

    def _join(self) -> None:
        with self._subject() as subject:
            self._fill(subject, "join", [], self._options.runs, 1, SMALL_RESULT_BYTES)
            with self._part(f"a join, with {self._options.runs:,} small runs"):
                self.report.details["disk.join_mb"] = subject.sizes_mb()
                times_s = {"copy": subject.copy_s()}
                subject.drop_cache()
                times_s["join"] = seconds(partial(subject.scale, CITIZENS + 1))
                self._add_ratio("join_over_copy", "s", times_s, "join", "copy")

    def _overwrite(self) -> None:
        """Measure file growth from overwriting collections. Runs cannot be overwritten."""
        keys = workload.new_keys(max(1, self._options.state_bytes // 10 // workload.ACCOUNT_BYTES))
        with self._subject() as subject, self._part(f"overwritten {OVERWRITES} times"):
            subject.scale(1)
            for _ in range(1 + OVERWRITES):
                workload.write_documents(subject.accounts, sample(keys, len(keys)))
            self._add_ratio("overwritten_files", "mb", subject.sizes_mb(), "files", "state")

    def _release(self) -> None:
        for stored in (True, False):
            with self._part(f"a small state, {'stored' if stored else 'without storage'}"):
                add_rates(self.report, self._options.pairs, stored)

    def _compare(
        self, subject: Subject, part: str, keys: list[str], runs: int, steps: int, size: int
    ) -> None:
        """Fill and measure the island twice."""
        tenth = len(keys) // 10
        timed = max(1, min(runs // 5, _MAX_TIMED_RUNS))
        stages = {
            "tenth": (keys[:tenth], runs // 10),
            "whole": (keys[tenth:], runs - runs // 10 - timed),
        }
        baseline: Results = {}
        for stage, (new_keys, new_runs) in stages.items():
            self._fill(subject, f"{part}, {stage}", new_keys, new_runs, steps, size)
            for results in chain(_operations(subject), _new_runs(subject, timed, steps, size)):
                with self.report.printing(self._console):
                    self.report.details |= {
                        f"disk.{part}.{stage}.{name}": value for name, value in results.items()
                    }
                    if stage == "tenth":
                        baseline |= results
                    else:
                        for name, value in _figures(results, baseline):
                            self.report.figures[f"disk.{part}.{name}"] = value

    def _fill(
        self, subject: Subject, title: str, keys: list[str], runs: int, steps: int, size: int
    ) -> None:
        """Fill a single citizen, which is faster, then let the others join it."""
        began = perf_counter()

        def report(part: str, share: float) -> None:
            done = f"{share:.0%} after {perf_counter() - began:.0f} s"
            self._console.print(f"filling {title}, {part}: {done}", highlight=False)

        subject.scale(1)
        for line in range(_PROGRESS_LINES if keys else 0):
            workload.write_documents(subject.accounts, keys[line::_PROGRESS_LINES])
            report("collections", (line + 1) / _PROGRESS_LINES)
        workload.run_jobs(subject.accounts, 1, steps, size)
        subject.restart_s()
        copier = RunCopier(subject.island)
        for line in range(_PROGRESS_LINES):
            copier.add(len(range(line, runs - 1, _PROGRESS_LINES)))
            report("runs", (line + 1) / _PROGRESS_LINES)
        subject.restart_s()
        subject.scale(CITIZENS)
        workload.run_jobs(subject.accounts, _WARM_UP_RUNS, steps, size)
        report("citizens", 1)

    def _add_ratio(self, name: str, unit: str, results: Results, above: str, below: str) -> None:
        self.report.figures[f"disk.{name}"] = results[above] / results[below]
        self.report.details[f"disk.{name}_{unit}"] = results

    def _part(self, title: str) -> AbstractContextManager[None]:
        return self.report.part(self._console, title)

    @contextmanager
    def _subject(self) -> Iterator[Subject]:
        # Let the island stop with Ray. A clean shutdown would save state that nothing reads.
        with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as directory, local_ray():
            yield Subject(Path(directory).resolve(), self._options.limits)


def _operations(subject: Subject) -> Iterator[Results]:
    """Yield the results of each operation on a filled island, ending with a launch."""
    yield {f"{name}_mb": size for name, size in subject.sizes_mb().items()}
    with Memory(subject.pids()) as memory:
        kills_s = []
        for _ in range(KILLS):
            kills_s.append(subject.kill_s())
            memory.citizens += subject.pids()
        yield {"kill_s": median(kills_s)}
        copy_s = subject.copy_s()
        with waits.witnessed(subject) as client:
            idle_ms = client.quiet_ms()
            subject.drop_cache()
            client.longest_ms()
            join_s = seconds(partial(subject.scale, CITIZENS + 1))
            join_ms = client.longest_ms()
        yield {"join_s": join_s, "copy_s": copy_s, "join_wait_ms": join_ms, "idle_wait_ms": idle_ms}
        memory.citizens += subject.pids()
        peak_mib = memory.peak_mib()  # while the new citizen's process still exists
        subject.scale(CITIZENS)
        yield {"backup_s": subject.backup_s()}
        yield {"memory_mb": max(peak_mib, memory.peak_mib()) * 2**20 / 1e6}
    shutdown_s, launch_s = subject.restart_s()
    yield {"shutdown_s": shutdown_s, "launch_s": launch_s}


def _new_runs(subject: Subject, count: int, steps: int, size: int) -> Iterator[Results]:
    """Yield the rate of new runs on a newly launched island.

    A checkpoint slows runs by about a third. The launch makes both sizes start equally far from
    their next one, and `count` must span several.
    """
    workload.run_jobs(subject.accounts, _WARM_UP_RUNS, steps, size)
    subject.drop_cache()
    took_s = seconds(partial(workload.run_jobs, subject.accounts, count, steps, size))
    yield {"new_runs_per_s": count / took_s}


def _figures(results: Results, tenth: Results) -> Iterator[tuple[str, float]]:
    """Yield the figures derived from the full-size results."""
    for name in ("new_runs_per_s", "kill_s", "memory_mb", "shutdown_s", "launch_s"):
        if name in results:
            yield f"{name}_over_tenth", results[name] / tenth[name]
    if "memory_mb" in results:
        yield "memory_mb", results["memory_mb"]
    if "files_mb" in results:
        yield "files_over_state", results["files_mb"] / results["state_mb"]
    if "join_s" in results:
        yield "join_over_copy", results["join_s"] / results["copy_s"]
        yield "join_wait", results["join_wait_ms"] / results["idle_wait_ms"]
