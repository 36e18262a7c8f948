"""Undoes failed calls of a large object by returning to an earlier copy of its process.

From time to time, the process that runs the object forks. The copy continues, and the original
sleeps as a savepoint. When a call has failed after it may have changed the object, the process
ends, and wakes its savepoint. That forks again, and the new copy repeats the calls since the
savepoint and continues. So undoing costs only a fork and some calls, however large the object is.
Only one process at a time answers calls. If it ends unexpectedly, its savepoint ends, too.
"""

from __future__ import annotations

import gc
import os
import pickle
from typing import Any, NamedTuple

from paxos_ray.machines.classes.call_records import CallRecord
from paxos_ray.machines.classes.deployed_object import Failure

LONG_S = 0.05
"""When the calls since the last savepoint have taken longer than this, a new savepoint is made."""

SOON_S = 0.01
"""The same limit after a failed call, since further failures are likely."""


class Left(NamedTuple):
    """The calls that a process must make after it continues from a savepoint.

    - `since`: the successful calls since the savepoint, to be repeated.
    - `deed`: the call that has failed; None if it was answered already.
    - `failures`: how that call has failed at each attempt.
    """

    since: list[CallRecord]
    deed: CallRecord | None
    failures: tuple[Failure, ...]


class Savepoints:
    """The last savepoint of this process, and the calls since then."""

    def __init__(self) -> None:
        self.since: list[CallRecord] = []
        self._to_last: int | None = None  # the pipe that wakes the savepoint
        self._spent_s = 0.0
        self._limit_s = 0.0

    def did(self, deed: CallRecord, took_s: float) -> None:
        """Note a successful call, which took `took_s` seconds."""
        self.since.append(deed)
        self._spent_s += took_s

    @property
    def wanted(self) -> bool:
        """Whether a new savepoint should be made."""
        return self._to_last is None or self._spent_s > self._limit_s

    def end(self) -> None:
        """End the last savepoint, as the object that it has was replaced. A new one is `wanted`."""
        if self._to_last is not None:
            os.close(self._to_last)
        self._to_last = None

    def make(self) -> Left | None:
        """Fork. The original sleeps as a savepoint. In the copy, this returns None. After a failed
        call, the savepoint forks again, and this returns in the new copy what is left to do
        there."""
        gc.collect()  # only new objects: the others are frozen
        gc.freeze()  # otherwise later collections would copy the shared memory
        left: Left | None = None
        while True:
            reading, writing = os.pipe()
            try:
                is_copy = os.fork() == 0
            except OSError:  # too many processes, or too little memory
                if self._to_last is None:
                    raise
                os.close(reading)
                os.close(writing)
                self._limit_s = 2 * self._spent_s  # continue with the last savepoint
                return None
            if self._to_last is not None:  # closed in both processes, which ends the last savepoint
                os.close(self._to_last)
            if is_copy:
                os.close(reading)
                self._to_last = writing
                self._spent_s, self._limit_s = 0.0, LONG_S
                self.since = []
                return left
            os.close(writing)
            self._to_last = None
            left = _wait(reading)

    def went_back(self, took_s: float) -> None:
        """Note that the calls since the savepoint were repeated, which took `took_s` seconds."""
        self._spent_s, self._limit_s = took_s, SOON_S

    def go_back(self, left: Left) -> None:
        """Wake the savepoint, send it what is `left` to do, and end this process."""
        assert self._to_last is not None
        with open(self._to_last, "wb") as file:
            pickle.dump(left, file, protocol=5)
        os._exit(0)


def _wait(reading: int) -> Left:
    """Sleep until the savepoint is woken. If it is no longer needed, the process ends here."""
    with open(reading, "rb") as file:
        try:
            left: Any = pickle.load(file)
        except (EOFError, pickle.UnpicklingError):
            os._exit(0)
    return Left(*left)
