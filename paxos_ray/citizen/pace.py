"""Measures how much a citizen is slowed down by its node.

The coordinator compares the measurements across citizens.

A thread wakes up at random intervals. If it wakes late, the process was either computing or starved
of CPU, and the process's CPU time shows which. The thread also detects a hung disk.
"""

import random
import threading
import time

from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.core import Legislator
from paxos_ray.storage import disk_waits
from paxos_ray.storage.disk_waits import MeanTime
from paxos_ray.system.resources import thread_time_s
from paxos_ray.wire.messages import Pace

PERIOD_S = 0.9
"""The minimum period that one `Pace` covers. Even an idle citizen gets a turn every second."""

PROGRESS_S = 0.001
"""A thread that is using the disk counts as making progress if it uses this much CPU time."""

SLOW_DISK_BYTES_PER_S = 10e6
"""A large write is overdue only once it would have finished at this rate."""

_PAUSES_S = 0.01, 0.09  # randomized so that samples do not align with a CPU quota's period
_LATE_S = 0.002
_MAX_STEP_S = 0.2  # a longer step means that the whole process stalled, not just the disk


class DiskWatch:
    """Samples the threads that are using the disk."""

    def __init__(self) -> None:
        self.overdue_s = 0.0
        """The longest time that any sampled thread has gone without progress."""
        self._now = 0.0
        self._progress: dict[int, tuple[float, float]] = {}  # (time, CPU time) at last progress

    def sample(self, step_s: float) -> None:
        """Take a sample, `step_s` seconds after the last one."""
        self._now += min(step_s, _MAX_STEP_S)
        earlier, self._progress = self._progress, {}
        overdue_s = 0.0
        for clock, size in disk_waits.waiting.copy().items():
            used_s = thread_time_s(clock)
            if used_s is None:
                continue
            since, used_then_s = earlier.get(clock, (self._now, used_s))
            if used_s - used_then_s >= PROGRESS_S:
                since, used_then_s = self._now, used_s
            self._progress[clock] = since, used_then_s
            overdue_s = max(overdue_s, self._now - since - size / SLOW_DISK_BYTES_PER_S)
        self.overdue_s = overdue_s


class PaceMeter:
    """Measures a citizen's `Pace` once started. `lock` is the citizen's lock."""

    def __init__(self, lock: RecordingLock, syncs: MeanTime, reads: MeanTime) -> None:
        self.disk = DiskWatch()
        self.is_due = False
        """Whether it is time to call `take`."""
        self.sync_s: float | None = None
        """The last `Pace.sync_s` that was measured."""
        self._lock = lock
        self._syncs = syncs
        self._reads = reads
        self._total_s = self._late_s = self._locked_s = self._computed_s = 0.0

    def start(self) -> None:
        """Start the thread."""
        threading.Thread(target=self._run, name="pace", daemon=True).start()

    def take(self, legislator: Legislator) -> Pace:
        """Return the pace since the last call."""
        total_s = max(self._total_s, PERIOD_S)
        pace = Pace(
            sync_s=self._syncs.take(),
            read_s=self._reads.take(),
            starved=max(0.0, self._late_s - self._computed_s) / total_s,
            computing=self._computed_s / total_s,
            locked=self._locked_s / total_s,
            log_weight=legislator.log.weight,
            has_state=legislator.stateful,
        )
        self._total_s = self._late_s = self._locked_s = self._computed_s = 0.0
        self.is_due = False
        self.sync_s = pace.sync_s or self.sync_s
        return pace

    def _run(self) -> None:
        pauses = random.Random()  # user code may seed the global generator
        while True:
            pause_s = pauses.uniform(*_PAUSES_S)
            began = time.monotonic()
            computed_s = time.process_time()
            time.sleep(pause_s)
            step_s = time.monotonic() - began
            self._computed_s += time.process_time() - computed_s
            self._late_s += step_s if step_s > pause_s + _LATE_S else 0.0
            self._locked_s += step_s if self._lock.is_held else 0.0
            self._total_s += step_s
            self.is_due = self._total_s >= PERIOD_S
            self.disk.sample(step_s)
