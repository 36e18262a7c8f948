"""Decides which garbage of a citizen's state file is purged next, and how fast.

There are two kinds, which `storage.state_rows` explains. The rows of a large range that was removed
slow down each read of that range, so they are purged first. The marks of removals only take room,
but a copy of the file has to begin again if one that it needs is gone. So marks stay while a copy
has recently asked for them.
"""

from __future__ import annotations

import time
from contextlib import AbstractContextManager

from paxos_ray.storage.state_file import SqliteStateFile

KEEP_MARKS_S = 300.0
"""A copy can go on if it is interrupted for this time, also by a restart of its sender."""

PURGE_INTERVAL_S = 10.0
"""The pause after a purge that has found nothing to do, or had no room."""

_PAUSE_FACTOR = 4  # a purge that is not urgent is followed by a pause of this multiple of its time


class Garbage:
    """The garbage in one state file. Only the thread of that file may use this, except that any
    thread may call `keep_marks_after` and `is_copy_behind`. The `lock` guards their data."""

    def __init__(self, lock: AbstractContextManager[object]) -> None:
        self._lock = lock
        # For each recent second, the number after which copies needed the marks. A copy may have
        # been under way before this process started, so at first all marks count as needed.
        self._needed_after = {int(time.monotonic()): 0}
        self._urgent_ranges: list[int] = []  # the numbers of removed ranges that may be read again

    @property
    def is_urgent(self) -> bool:
        """Whether reads may have to step over removed rows."""
        return bool(self._urgent_ranges)

    def add_urgent(self, ranges: list[int]) -> None:
        """Note the ranges that a transaction has `cleared`."""
        self._urgent_ranges += ranges

    def keep_marks_after(self, number: int) -> None:
        """Keep the marks above this number for `KEEP_MARKS_S`, since a copy still needs them."""
        with self._lock:
            now_s = int(time.monotonic())
            self._needed_after[now_s] = min(number, self._needed_after.get(now_s, number))

    def is_copy_behind(self, number: int, within_s: float) -> bool:
        """Whether a copy has needed a mark up to this number in the last `within_s` seconds."""
        since = time.monotonic() - within_s
        with self._lock:
            return any(at >= since and after < number for at, after in self._needed_after.items())

    def purge(self, file: SqliteStateFile) -> float:
        """Delete some rows and marks that nothing needs. Returns the pause until the next call, in
        seconds. Raises `StorageError`."""
        began = time.monotonic()
        needed_after = self._marks_needed_after(since=began - KEEP_MARKS_S)
        if self.purge_urgent(file):
            return time.monotonic() - began
        if file.has_garbage(needed_after):
            file.purge(needed_after)
            return _PAUSE_FACTOR * (time.monotonic() - began)
        return PURGE_INTERVAL_S

    def purge_urgent(self, file: SqliteStateFile) -> bool:
        """Delete some of the rows that reads have to step over. Returns whether there were any.
        Raises `StorageError`."""
        if not file.purge_ranges(self._urgent_ranges):
            self._urgent_ranges = []
        return self.is_urgent

    def _marks_needed_after(self, since: float) -> int | None:
        """The lowest number after which a copy has needed the marks since this time; None if no
        copy has. Earlier needs are forgotten."""
        with self._lock:
            recent = {at: number for at, number in self._needed_after.items() if at >= since}
            self._needed_after = recent
            return min(recent.values(), default=None)
