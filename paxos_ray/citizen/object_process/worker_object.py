"""A large instance of a user-defined class, running in its own process."""

import gc
from collections.abc import Callable, Sequence
from functools import partial
from time import process_time
from typing import Any

from paxos_ray.citizen.object_process.savepoints import Rollback, Savepoints, SavepointUndo
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord, context_of
from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.recursion import on_larger_stack, retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused, returned
from paxos_ray.machines.classes.runners import LocalRunner
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Event, Reading
from paxos_ray.machines.errors import describe
from paxos_ray.machines.replies import ERROR, Reply
from paxos_ray.machines.values.sizes import heft_of

LARGE_RESULT_BYTES = 1 << 20
"""Larger values (see `heft_of`) take milliseconds to pickle."""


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
