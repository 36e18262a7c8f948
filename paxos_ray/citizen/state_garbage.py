"""Decides which garbage to purge next from a citizen's state file, and how fast.

There are two kinds of garbage (see `storage.state_transaction`). Rows in a large removed range slow
down every read of that range, so they are purged first. Removal marks (tombstones) only take up
space, but a copy of the file must start over if a mark that it needs is gone. Marks are therefore
kept if a copy has asked for them recently.
"""

import time
from contextlib import AbstractContextManager

from paxos_ray.storage.state_file import SqliteStateFile

KEEP_MARKS_S = 300.0
"""A copy can resume after an interruption this long, even if its sender restarted."""

PURGE_INTERVAL_S = 10.0
"""The pause after a purge that found nothing to do or ran out of space."""

_PAUSE_FACTOR = 4  # the pause after a non-urgent purge, as a multiple of its duration


class Garbage:
    """The garbage in one state file.

    Any thread can call `keep_marks_after` and `is_copy_behind`, whose data `lock` guards.
    Everything else is restricted to the file's worker thread.
    """

    def __init__(self, lock: AbstractContextManager[object]) -> None:
        self._lock = lock
        # Maps each recent second to the number above which copies needed the marks. A copy may have
        # been in progress before this process started, so all marks initially count as needed.
        self._needed_after = {int(time.monotonic()): 0}
        self._urgent_ranges: list[int] = []  # the numbers of removed ranges that may be read again

    @property
    def is_urgent(self) -> bool:
        """Whether reads may have to step over removed rows."""
        return bool(self._urgent_ranges)

    def add_urgent(self, ranges: list[int]) -> None:
        """Record the ranges that a transaction `cleared`."""
        self._urgent_ranges += ranges

    def keep_marks_after(self, number: int) -> None:
        """Keep the marks above this number for `KEEP_MARKS_S`, since a copy still needs them."""
        with self._lock:
            now_s = int(time.monotonic())
            self._needed_after[now_s] = min(number, self._needed_after.get(now_s, number))

    def is_copy_behind(self, number: int, within_s: float) -> bool:
        """Return whether a copy needed a mark up to `number` in the last `within_s` seconds."""
        since = time.monotonic() - within_s
        with self._lock:
            return any(at >= since and after < number for at, after in self._needed_after.items())

    def purge(self, file: SqliteStateFile) -> float:
        """Delete some unneeded rows and marks.

        Returns the delay in seconds until the next call. Can raise `StorageError`.
        """
        began = time.monotonic()
        needed_after = self._marks_needed_after(since=began - KEEP_MARKS_S)
        if self.purge_urgent(file):
            return time.monotonic() - began
        if file.has_garbage(needed_after):
            file.purge(needed_after)
            return _PAUSE_FACTOR * (time.monotonic() - began)
        return PURGE_INTERVAL_S

    def purge_urgent(self, file: SqliteStateFile) -> bool:
        """Delete some of the rows that reads have to step over.

        Returns whether there were any. Can raise `StorageError`.
        """
        if not file.purge_ranges(self._urgent_ranges):
            self._urgent_ranges = []
        return self.is_urgent

    def _marks_needed_after(self, since: float) -> int | None:
        """Return the lowest number above which a copy has needed marks since time `since`.

        Returns None if no copy has. Older records are dropped.
        """
        with self._lock:
            recent = {at: number for at, number in self._needed_after.items() if at >= since}
            self._needed_after = recent
            return min(recent.values(), default=None)
