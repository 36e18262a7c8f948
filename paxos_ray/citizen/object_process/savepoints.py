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
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from typing_extensions import override

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord
from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.undo import FailedAttempt, Undo

INTERVAL_S = 0.05
"""When the calls since the last savepoint have taken longer than this, a new savepoint is made."""

INTERVAL_AFTER_FAILURE_S = 0.01
"""The value that replaces `INTERVAL_S` after a failed call, since further failures are likely."""


class Rollback(NamedTuple):
    """The work of a process that continues from a savepoint.

    - `calls`: the successful calls since the savepoint, to be repeated.
    - `unanswered`: the call that has failed; None if it was answered already.
    - `attempts`: how that call has failed so far.
    """

    calls: list[CallRecord]
    unanswered: CallRecord | None
    attempts: tuple[FailedAttempt, ...]


class Savepoints:
    """The last savepoint of this process, and the calls since then."""

    def __init__(self) -> None:
        self._calls: list[CallRecord] = []
        self._wake_pipe: int | None = None  # wakes the savepoint, or ends it by being closed
        self._spent_s = 0.0
        self._limit_s = 0.0

    def add_call(self, record: CallRecord, took_s: float) -> None:
        """Note a successful call, which took `took_s` seconds."""
        self._calls.append(record)
        self._spent_s += took_s

    @property
    def stale(self) -> bool:
        """Whether a new savepoint should be made."""
        return self._wake_pipe is None or self._spent_s > self._limit_s

    def discard(self) -> None:
        """End the last savepoint, as the object that it has was replaced."""
        if self._wake_pipe is not None:
            os.close(self._wake_pipe)
        self._wake_pipe = None

    def create(self) -> Rollback | None:
        """Fork. The original sleeps as a savepoint. In the copy, this returns None. After a failed
        call, the savepoint forks again, and in the new copy this returns the remaining work."""
        gc.collect()  # only new objects: the others are frozen
        gc.freeze()  # otherwise later collections would copy the shared memory
        rollback: Rollback | None = None
        while True:
            read_end, write_end = os.pipe()
            try:
                is_copy = os.fork() == 0
            except OSError:  # too many processes, or too little memory
                if self._wake_pipe is None:
                    raise
                os.close(read_end)
                os.close(write_end)
                self._limit_s = 2 * self._spent_s  # continue with the last savepoint
                return None
            self.discard()  # in both processes, which ends the last savepoint
            if is_copy:
                os.close(read_end)
                self._wake_pipe = write_end
                self._spent_s, self._limit_s = 0.0, INTERVAL_S
                self._calls = []
                return rollback
            os.close(write_end)
            rollback = _sleep(read_end)

    def resumed(self, calls: list[CallRecord], took_s: float) -> None:
        """Note that the calls since the savepoint were repeated, which took `took_s` seconds."""
        self._calls = calls
        self._spent_s, self._limit_s = took_s, INTERVAL_AFTER_FAILURE_S

    def roll_back(self, unanswered: CallRecord | None, attempts: tuple[FailedAttempt, ...]) -> None:
        """Wake the savepoint with a `Rollback`, and end this process."""
        assert self._wake_pipe is not None
        with open(self._wake_pipe, "wb") as file:
            pickle.dump(Rollback(self._calls, unanswered, attempts), file, protocol=5)
        os._exit(0)


class SavepointUndo(Undo):
    """Undoes a call by ending this process. `send` sends the call's outcome before that, so that
    the caller need not wait."""

    def __init__(
        self, state: ObjectState, savepoints: Savepoints, send: Callable[[CallOutcome], None]
    ) -> None:
        self._state = state
        self._savepoints = savepoints
        self._send = send

    @override
    def commit(self, record: CallRecord, took_s: float) -> None:
        pass  # `WorkerObject.run` adds the call to the savepoints, with its whole time

    @override
    def roll_back(self, record: CallRecord, failure: FailedAttempt, position: Position) -> None:
        is_final = not (
            self.earlier_attempts or failure.ran_out_of_stack or failure.changed_constant
        )
        if is_final:
            self._send(CallOutcome(failure.reply))
        self._savepoints.roll_back(None if is_final else record, (*self.earlier_attempts, failure))

    @override
    def copy_constants(self) -> None:
        state = self._state
        with suppress(Refused):
            state.instance = state.load(retry_on_recursion_error(state.new_checkpoint))


def _sleep(read_end: int) -> Rollback:
    """Sleep until the savepoint is woken. If it is no longer needed, the process ends here."""
    with open(read_end, "rb") as file:
        try:
            rollback: Any = pickle.load(file)
        except (EOFError, pickle.UnpicklingError):
            os._exit(0)
    return Rollback(*rollback)
