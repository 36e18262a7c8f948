"""Runs the schedules of many seeds in several processes."""

import os
import signal
import threading
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from multiprocessing import parent_process
from pathlib import Path

from tests.simulator.schedules.schedule import Summary
from tests.simulator.seeds import Workload, record_schedule, run_schedule

QUEUED_PER_PROCESS = 40
"""How many schedules per process to submit ahead of the next result."""

STOP_SIGNALS = frozenset({signal.SIGINT, signal.SIGTERM})
"""The signals that interrupt a command."""


@dataclass(slots=True)
class Tally:
    """Totals across many summaries."""

    schedules: int = 0
    failures: list[Summary] = field(default_factory=list)
    messages: int = 0
    acknowledged: int = 0
    confirmed: int = 0
    undecided: int = 0  # schedules whose linearizability search hit its limit
    deeds: Counter[str] = field(default_factory=Counter)
    changes: Counter[str] = field(default_factory=Counter)
    rested_pings: int = 0  # the longest time to settle after the last fault

    def add(self, summary: Summary) -> None:
        """Add a summary."""
        self.schedules += 1
        if summary.failure is not None:
            self.failures.append(summary)
        self.messages += summary.messages
        self.acknowledged += summary.acknowledged
        self.confirmed += summary.confirmed
        self.undecided += summary.undecided
        self.deeds.update(summary.deeds)
        self.changes.update(summary.changes)
        self.rested_pings = max(self.rested_pings, summary.rested_pings)


class WorkerDied(RuntimeError):
    """A worker process died, and the results of its last schedules were lost."""


def run_schedules(
    seeds: range,
    jobs: int = 1,
    record: Path | None = None,
    workload: Workload = Workload.SEED,
    note: Callable[[str], None] | None = None,
) -> Generator[Summary]:
    """Run the schedules for a range of seeds, yielding summaries in seed order.

    No more schedules are started once the caller stops iterating.

    Args:
        seeds: The seeds to run.
        jobs: The number of processes. Defaults to 1.
        record: A directory to record the citizens in. See `record_schedule`.
        workload: What the clients do. By default, the seed decides.
        note: Called with a line for each event. If given, all schedules run in this process.

    Raises:
        WorkerDied: A worker process died. Raised after the available summaries have been yielded.
    """
    if jobs <= 1 or note is not None:
        yield from map(partial(_run, record, workload, note), seeds)
        return
    pool = ProcessPoolExecutor(max_workers=jobs, initializer=_init_worker)
    broken: BrokenProcessPool | None = None
    submit = partial(pool.submit, partial(_run, record, workload, None))
    waiting = iter(seeds)
    try:
        with _signals_blocked():
            running = deque(map(submit, islice(waiting, QUEUED_PER_PROCESS * jobs)))
        while running:
            try:
                if broken is None:
                    running.extend(map(submit, islice(waiting, 1)))
                summary = running.popleft().result()
            except BrokenProcessPool as error:  # all unfinished schedules raise it, too
                broken = error
                continue
            yield summary
        if broken is not None:
            raise broken
    except BrokenProcessPool:
        raise WorkerDied("a process that ran schedules has died") from None
    finally:
        pool.shutdown(cancel_futures=True)


@contextmanager
def _signals_blocked() -> Iterator[None]:
    """Block `STOP_SIGNALS` while forking, when a handler's exception could be lost.

    The signals remain blocked in the child processes.
    """
    masked = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, masked)


def _init_worker() -> None:
    """Set up a worker process so that it exits when its parent exits for any reason."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # don't inherit the parent's handler
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    threading.Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent() -> None:
    parent = parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _run(
    record: Path | None, workload: Workload, note: Callable[[str], None] | None, seed: int
) -> Summary:
    if record is None:
        return run_schedule(seed, note=note, workload=workload)
    return record_schedule(seed, record, workload, note)
