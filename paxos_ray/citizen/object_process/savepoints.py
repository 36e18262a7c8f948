"""Rolls back a large object's failed calls by reverting to an earlier fork.

The process that runs the object forks periodically. The child continues, and the parent sleeps as a
savepoint. When a call fails after possibly modifying the object, the process wakes its savepoint
and exits. The savepoint forks again, and the new child replays the calls made since the savepoint
and continues. A rollback therefore costs only a fork and a few calls, regardless of the object's
size.

Only one process serves calls at a time. If it dies unexpectedly, its savepoint exits too.
"""

import gc
import os
import pickle
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, override

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord
from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.undo import FailedAttempt, Undo

INTERVAL_S = 0.05
"""A new savepoint is created once the calls since the last one have taken longer than this."""

INTERVAL_AFTER_FAILURE_S = 0.01
"""Replaces `INTERVAL_S` after a failed call, since more failures are likely."""


class Rollback(NamedTuple):
    """The work left for a process that resumes from a savepoint.

    Attributes:
        calls: The successful calls since the savepoint, which must be replayed.
        unanswered: The failed call, or None if its response was already sent.
        attempts: That call's failed attempts so far.
    """

    calls: list[CallRecord]
    unanswered: CallRecord | None
    attempts: tuple[FailedAttempt, ...]


class Savepoints:
    """This process's latest savepoint and the calls made since."""

    def __init__(self) -> None:
        self._calls: list[CallRecord] = []
        self._wake_pipe: int | None = None  # writing wakes the savepoint; closing makes it exit
        self._spent_s = 0.0
        self._limit_s = 0.0

    def add_call(self, record: CallRecord, took_s: float) -> None:
        """Record a successful call that took `took_s` seconds."""
        self._calls.append(record)
        self._spent_s += took_s

    @property
    def stale(self) -> bool:
        """Whether a new savepoint should be made."""
        return self._wake_pipe is None or self._spent_s > self._limit_s

    def discard(self) -> None:
        """Terminate the latest savepoint because its object was replaced."""
        if self._wake_pipe is not None:
            os.close(self._wake_pipe)
        self._wake_pipe = None

    def create(self) -> Rollback | None:
        """Fork, leaving the parent asleep as a savepoint.

        Returns None in the child. After a failed call, the savepoint forks again, and this method
        returns the remaining work in the new child.
        """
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
            self.discard()  # runs in both processes, so the previous savepoint exits
            if is_copy:
                os.close(read_end)
                self._wake_pipe = write_end
                self._spent_s, self._limit_s = 0.0, INTERVAL_S
                self._calls = []
                return rollback
            os.close(write_end)
            rollback = _sleep(read_end)

    def resumed(self, calls: list[CallRecord], took_s: float) -> None:
        """Record that the calls since the savepoint were replayed in `took_s` seconds."""
        self._calls = calls
        self._spent_s, self._limit_s = took_s, INTERVAL_AFTER_FAILURE_S

    def roll_back(self, unanswered: CallRecord | None, attempts: tuple[FailedAttempt, ...]) -> None:
        """Wake the savepoint with a `Rollback` and exit this process."""
        assert self._wake_pipe is not None
        with open(self._wake_pipe, "wb") as file:
            pickle.dump(Rollback(self._calls, unanswered, attempts), file, protocol=5)
        os._exit(0)


class SavepointUndo(Undo):
    """Rolls back a call by exiting this process.

    `send` delivers the call's outcome first so that the caller does not have to wait.
    """

    def __init__(
        self, state: ObjectState, savepoints: Savepoints, send: Callable[[CallOutcome], None]
    ) -> None:
        self._state = state
        self._savepoints = savepoints
        self._send = send

    @override
    def commit(self, record: CallRecord, took_s: float) -> None:
        pass  # `WorkerObject.run` adds the call to the savepoints with its total duration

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
    """Sleep until the savepoint is woken, or exit the process if it is no longer needed."""
    with open(read_end, "rb") as file:
        try:
            rollback: Any = pickle.load(file)
        except EOFError, pickle.UnpicklingError:
            os._exit(0)
    return Rollback(*rollback)
