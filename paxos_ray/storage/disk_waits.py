"""Track which threads in this process are using a citizen's disk, and for how long.

`citizen.pace` uses this to distinguish a slow or hung disk from long-running work.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from paxos_ray.system.resources import thread_clock

waiting: dict[int, int] = {}
"""The bytes being written by each thread using the disk, keyed by `thread_clock`."""


def on_disk[T](operation: Callable[..., T], *arguments: Any, size: int = 0) -> T:
    """Run an operation that writes `size` bytes and may block on the disk."""
    clock = thread_clock()
    waiting[clock] = size
    try:
        return operation(*arguments)
    finally:
        waiting.pop(clock, None)


@dataclass(slots=True)
class MeanTime:
    """The mean duration of one kind of operation.

    No lock is needed because an occasional miscount is acceptable.
    """

    _seconds: float = 0.0
    _count: float = 0.0

    def add(self, began: float, count: float) -> None:
        """Record operations that just finished. `began` is their monotonic start time."""
        self._seconds += time.monotonic() - began
        self._count += count

    def take(self) -> float | None:
        """Return the mean seconds since the last call, or None if nothing was recorded."""
        mean_s = self._seconds / self._count if self._count else None
        self._seconds = self._count = 0.0
        return mean_s
