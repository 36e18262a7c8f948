"""A large instance of a user-defined class, running in its own process."""

import gc
import os
import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import process_time
from typing import Any, NamedTuple, override

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord, context_of
from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.recursion import on_larger_stack, retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused, returned
from paxos_ray.machines.classes.runners import LocalRunner
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.classes.undo import FailedAttempt, Undo
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Event, Reading
from paxos_ray.machines.errors import describe
from paxos_ray.machines.replies import ERROR, Reply
from paxos_ray.machines.values.limits import heft_of

LARGE_RESULT_BYTES = 1 << 20
"""Larger values (see `heft_of`) take milliseconds to pickle."""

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
    """Rolls back a large object's failed calls by reverting to an earlier fork.

    The process that runs the object forks periodically. The child continues, and the parent sleeps
    as a savepoint. When a call fails after possibly modifying the object, the process wakes its
    savepoint and exits. The savepoint forks again, and the new child replays the calls made since
    the savepoint and continues. A rollback therefore costs only a fork and a few calls, regardless
    of the object's size.

    Only one process serves calls at a time. If it dies unexpectedly, its savepoint exits too.
    """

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
                self._spent_s = 0.0
                self._limit_s = INTERVAL_S
                self._calls = []
                return rollback
            os.close(write_end)
            rollback = _sleep(read_end)

    def resumed(self, calls: list[CallRecord], took_s: float) -> None:
        """Record that the calls since the savepoint were replayed in `took_s` seconds."""
        self._calls = calls
        self._spent_s = took_s
        self._limit_s = INTERVAL_AFTER_FAILURE_S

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


class WorkerObject:
    """An object that is rolled back using savepoints.

    The object is run by the same `LocalRunner` as in a citizen's process. The citizen keeps its
    checkpoint, journal and timers.

    `send` sends the outcome of a call that was rolled back. `reply_in_fork` computes a reply in a
    forked process.
    """

    def __init__(
        self,
        name: str,
        code: DeployedClass,
        send: Callable[[CallOutcome], None],
        reply_in_fork: Callable[[Callable[[], Reply]], Reply],
    ) -> None:
        self.savepoints = Savepoints()
        self._send = send
        self._reply_in_fork = reply_in_fork
        self._state = ObjectState(name, code)
        self._undo = SavepointUndo(self._state, self.savepoints, send)
        self._runner = LocalRunner(self._state, self._undo, ObjectServices())

    def load(self, checkpoint: Any, journal: Sequence[CallRecord]) -> None:
        """Load the object from its checkpoint and replay the calls in `journal`.

        Exceptions from the user's class propagate.
        """
        gc.disable()  # loading creates no garbage
        retry_on_recursion_error(partial(self._state.restore, checkpoint, journal))
        gc.enable()

    def run(self, record: CallRecord) -> CallOutcome:
        """See `ObjectProcess.run`.

        If the call fails, this may never return because another process takes over.
        """
        began = process_time()
        events: list[Event] = []
        outcome = self._runner.run(record, context_of(record, self._state.name, events))
        self._undo.earlier_attempts = ()
        if outcome.failed:
            return outcome
        due, took_s = self.due(), process_time() - began
        self.savepoints.add_call(record, took_s)
        return CallOutcome(outcome.reply, outcome.orders, _plain(events), due, took_s)

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """See `ObjectProcess.ask`."""
        return self._runner.ask(method, payload, reading, self._query_reply)

    def due(self) -> int | None:
        """Return when the object's `tick` hook is next due."""
        return self._runner.due()

    def repeat(self, records: Sequence[CallRecord]) -> None:
        """Replay calls that succeeded in the citizen's process."""
        began = process_time()
        on_larger_stack(partial(self._repeat_all, records))
        for record in records:
            self.savepoints.add_call(record, (process_time() - began) / len(records))

    def upgrade(
        self, successor: Successor, record: CallRecord
    ) -> tuple[WorkerObject, tuple[CallOutcome, bytes]]:
        """See `ObjectProcess.upgrade`. Also returns the object that serves calls from now on."""
        name = self._state.name
        code = DeployedClass(successor.fingerprint, successor.packed, guarded=True)
        new = WorkerObject(name, code, self._send, self._reply_in_fork)
        events: list[Event] = []
        context = context_of(record, name, events)
        pack_old = partial(retry_on_recursion_error, self._state.pack)
        gc.disable()  # as in `load`
        outcome, checkpoint = new._runner.inherit(self._state, pack_old, successor, context)
        gc.enable()
        if outcome.failed:
            self._state.code.restore_constants()  # `migrate` can run old code
            return self, (outcome, b"")
        self.savepoints.discard()
        return new, (outcome._replace(events=_plain(events), due=new.due()), checkpoint)

    def last_checkpoint(self) -> bytes:
        """Create a checkpoint. Call this only in a forked process.

        To save memory, the object is deleted before verifying that the checkpoint loads. Raises
        `CannotSnapshot` on failure.
        """
        try:
            packed = retry_on_recursion_error(self._state.pack)
            self._state.instance = None
            retry_on_recursion_error(lambda: self._state.check_loadable(packed))
        except Refused as refused:
            raise refused.why from None
        return packed

    def digest_state(self) -> bytes:
        """Return the state's digest, or empty bytes if it cannot be computed."""
        return self._runner.digest_state()

    def resume(self, rollback: Rollback) -> None:
        """Resume from a savepoint by replaying later calls and finishing the failed one."""
        began = process_time()
        if rollback.calls:
            on_larger_stack(partial(self._repeat_all, rollback.calls))
        self.savepoints.resumed(rollback.calls, process_time() - began)
        if rollback.unanswered is not None:
            self._undo.earlier_attempts = rollback.attempts
            self._send(self.run(rollback.unanswered))

    def _query_reply(self, result: Any) -> Reply:
        if heft_of(result, LARGE_RESULT_BYTES) <= LARGE_RESULT_BYTES:
            return returned(result)
        return self._reply_in_fork(lambda: _reply_or_error(result))

    def _repeat_all(self, records: Sequence[CallRecord]) -> None:
        for record in records:
            self._state.repeat(record)


def _plain(events: list[Event]) -> list[tuple[Any, Any]]:
    return [(event.key, event.value) for event in events]


def _reply_or_error(result: Any) -> Reply:
    try:
        return returned(result)
    except Refused as refused:
        return Reply(ERROR, describe(refused.why))
