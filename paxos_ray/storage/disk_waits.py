"""Records which threads of this process are using a citizen's disk, and how long that takes.

`citizen.pace` reads these records, to tell a slow or hanging disk from long work.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from paxos_ray.system import thread_clock

_T = TypeVar("_T")

waiting: dict[int, int] = {}
"""For the `thread_clock` of each thread that is using the disk: how many bytes it is writing."""


def on_disk(operation: Callable[..., _T], *arguments: Any, size: int = 0) -> _T:
    """Call an operation that may wait for the disk, and writes `size` bytes."""
    clock = thread_clock()
    waiting[clock] = size
    try:
        return operation(*arguments)
    finally:
        waiting.pop(clock, None)


@dataclass(slots=True)
class MeanTime:
    """The mean time of one kind of operation. It needs no lock, since one may be miscounted."""

    _seconds: float = 0.0
    _count: float = 0.0

    def add(self, began: float, count: float) -> None:
        """Count operations that have just ended. They `began` at this monotonic time."""
        self._seconds += time.monotonic() - began
        self._count += count

    def take(self) -> float | None:
        """The mean in seconds since the last call; None if there was no operation."""
        mean_s = self._seconds / self._count if self._count else None
        self._seconds = self._count = 0.0
        return mean_s
