"""A large object of a user's class, in its own process."""

from __future__ import annotations

import gc
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import process_time
from typing import Any

from paxos_ray.citizen.object_process.savepoints import Left, Savepoints
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord, context_of
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.deployed_object import DeployedObject, Failure
from paxos_ray.machines.classes.recursion import on_larger_stack, retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused, returned
from paxos_ray.machines.classes.timers import Order
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Context, Event
from paxos_ray.machines.errors import describe
from paxos_ray.machines.replica.event_buffer import heft_of
from paxos_ray.machines.replies import ERROR, OK, Reply

LONG = 1 << 20
"""Values above this size in bytes (see `heft_of`) take milliseconds to pickle."""


def _returned(value: Any) -> Reply:
    try:
        return returned(value)
    except Refused as refused:
        return Reply(ERROR, describe(refused.why))


class ServedObject(DeployedObject):
    """The object, with the same code as in a citizen's process. The citizen keeps its checkpoint
    and its journal. To undo a failed call, this process returns to a savepoint instead.

    `answer` sends the outcome of a failed call before it is undone, so that the caller need not
    wait. `later` makes a reply in a copy of the process."""

    def __init__(
        self,
        name: str,
        blueprint: DeployedClass,
        answer: Callable[[CallOutcome], None] = lambda _: None,
        later: Callable[[Callable[[], Reply]], Reply] = lambda make: make(),
    ) -> None:
        super().__init__(name, blueprint)
        self._later = later
        self.points = Savepoints()
        self._large = True
        self._answer = answer
        self._deed: CallRecord = ()
        self._kept = False
        self._ordered: Sequence[Order] = ()  # for timers, by the last call
        self._failures: tuple[Failure, ...] = ()
        """The earlier failures of the present call, in processes that have ended."""

    # -- requests of the citizen --------------------------------------------------------------

    def load(self, checkpoint: Any, journal: Sequence[CallRecord], guarded: bool) -> None:
        """Load the object from its checkpoint, and repeat the calls in `journal`. Raises the errors
        of the user's class."""
        if self.blueprint.constants is not None:
            self.blueprint.constants.guarded = guarded

        def load() -> None:
            self._object = self._loaded(checkpoint)
            self._repeat_all(journal)

        gc.disable()  # loading creates no garbage
        retry_on_recursion_error(load)
        gc.enable()

    def do(self, deed: CallRecord) -> CallOutcome:
        """See `Elsewhere.do`. After a failed call, this may not return: another process
        continues."""
        began = process_time()
        self._deed, self._kept = deed, False
        events: list[Event] = []
        context = context_of(deed, self.name, events)
        verb, data = deed[:2]
        if verb == "call":
            method, payload = data
            reply = self.call(method, payload, context)
        else:
            reply = self._attempt(partial(self._tell, verb, data), context, deed)
        self._failures = ()
        if not self._kept:
            return CallOutcome(reply)
        due, took_s = self.due(), process_time() - began
        self.points.did(deed, took_s)
        told = [(each.key, each.value) for each in events]
        return CallOutcome(reply, told, due, took_s, self._ordered)

    def again(self, deeds: Sequence[CallRecord]) -> None:
        """Repeat calls that have succeeded in the citizen's process."""
        began = process_time()
        on_larger_stack(partial(self._repeat_all, deeds))
        for deed in deeds:
            self.points.did(deed, (process_time() - began) / len(deeds))

    def replaced(
        self, successor: Successor, deed: CallRecord
    ) -> tuple[ServedObject, tuple[CallOutcome, bytes]]:
        """See `Elsewhere.upgrade`. Also returns the object that is to answer from now on."""
        blueprint = DeployedClass(successor.fingerprint, successor.packed)
        new = ServedObject(self.name, blueprint, self._answer, self._later)
        events: list[Event] = []
        gc.disable()  # as in `load`
        reply = new.inherit(self, successor, context_of(deed, self.name, events))
        gc.enable()
        if reply.status is not OK:
            return self, (CallOutcome(reply), b"")
        self.points.end()
        checkpoint, new._checkpoint = new._checkpoint, b""
        told = [(each.key, each.value) for each in events]
        return new, (CallOutcome(reply, told, new.due(), orders=new._ordered), checkpoint)

    def present_state(self) -> bytes:
        """See `DeployedObject.present_state`."""
        return retry_on_recursion_error(self._packed)

    def order(self, orders: Sequence[Order]) -> None:
        """See `DeployedObject.order`. The citizen has the timers."""
        self._ordered = orders

    def pack_alone(self) -> bytes:
        """Make a checkpoint, in a copy of the process. To save memory, it deletes the object before
        it checks whether the checkpoint can be loaded. Raises `CannotSnapshot`."""
        try:
            packed = retry_on_recursion_error(self._packed)
            self._object = None
            retry_on_recursion_error(lambda: self._check(packed))
        except Refused as refused:
            raise refused.why from None
        return packed

    # -- undoing ------------------------------------------------------------------------------

    def resume(self, left: Left) -> None:
        """Continue from a savepoint: repeat the calls that are `left`."""
        began = process_time()
        if left.since:
            on_larger_stack(partial(self._repeat_all, left.since))
        self.points.since = left.since
        self.points.went_back(process_time() - began)
        if left.deed is not None:
            self._failures, self._past = left.failures, list(left.failures)
            self._answer(self.do(left.deed))

    def _answered(self, value: Any) -> Reply:
        if heft_of(value, LONG) <= LONG:
            return returned(value)
        return self._later(lambda: _returned(value))

    def _prepare(self, context: Context) -> None:
        """Do nothing: returning to a savepoint is cheaper than a look at the state."""

    def _undo(self, failure: Failure, context: Context) -> None:
        answered = not (self._failures or failure.ran_out or failure.constant)
        if answered:
            self._answer(CallOutcome(failure.reply))
        deed = None if answered else self._deed
        self.points.go_back(Left(self.points.since, deed, (*self._failures, failure)))

    def _part(self) -> None:
        with suppress(Refused):
            self._object = self._loaded(retry_on_recursion_error(self._new_checkpoint))

    def _note(self, deed: CallRecord, took_s: float) -> None:
        self._kept = True

    def _repeat_all(self, deeds: Sequence[CallRecord]) -> None:
        for deed in deeds:
            self._repeat(deed)
