"""Rolls back failed calls to user objects.

`Undo` is the interface that runners use. In a citizen's process, `ReplayUndo` loads the last
checkpoint and replays the journal. An object's own process instead reverts to a forked copy of
itself (see `paxos_ray.citizen.object_process.worker_object`).
"""

import logging
from collections.abc import Sequence
from functools import partial
from hashlib import blake2b
from typing import NamedTuple, override

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.call_records import CallRecord
from paxos_ray.machines.classes.checkpoints import Checkpoints, ObjectState
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.errors import QueryWrites
from paxos_ray.machines.replies import Reply

log = logging.getLogger("paxos_ray")

LONG_CALL_S = 0.2
"""After a call longer than this, the object may be large, so it is pickled in a fork."""


class FailedAttempt(NamedTuple):
    """A failed attempt at a call, as plain values that can be sent to another process."""

    reply: Reply
    ran_out_of_stack: bool
    changed_constant: bool


class Undo:
    """A rollback strategy. Subclasses define `commit`, `roll_back` and `copy_constants`."""

    __slots__ = ()

    earlier_attempts: Sequence[FailedAttempt] = ()
    """Attempts at the current call that already failed and must not be rerun."""

    def prepare(self, position: Position) -> None:
        """Called before a method runs in the entry at `position`."""

    def commit(self, record: CallRecord, took_s: float) -> None:
        """Keep the changes from a call that returned, or raise `Refused` if impossible."""
        raise NotImplementedError

    def roll_back(self, record: CallRecord, failure: FailedAttempt, position: Position) -> None:
        """Restore the state from before a failed call."""
        raise NotImplementedError

    def roll_back_query(self, method: str) -> QueryWrites | None:
        """If a query is found to have modified the state, roll back and return its error."""
        return None

    def copy_constants(self) -> None:
        """Replace constants that are part of the state with copies."""
        raise NotImplementedError

    def forget_calls(self) -> None:
        """Called when earlier calls can no longer be replayed with the same results."""


class ReplayUndo(Undo):
    """Rolls back a call by loading the last checkpoint and replaying the journal."""

    __slots__ = ("_checkpoints", "_failed_at", "_hash_before", "_services", "_state")

    def __init__(
        self, state: ObjectState, checkpoints: Checkpoints, services: ObjectServices
    ) -> None:
        self._state = state
        self._checkpoints = checkpoints
        self._services = services
        self._failed_at: Position | None = None  # the entry of the last call that was undone
        self._hash_before: bytes | None = None  # hash of the pickled state before the current call

    @override
    def prepare(self, position: Position) -> None:
        # A call often fails the same way as the previous one in its entry. If the hash shows that
        # nothing changed, we can skip reloading the state, which takes twice as long as pickling.
        if self._failed_at == position and self._checkpoints.large and self._hash_before is None:
            self._hash_before = self._hash()

    @override
    def commit(self, record: CallRecord, took_s: float) -> None:
        self._hash_before = None
        if self._checkpoints.large:
            self._checkpoints.append(record, took_s)
        elif took_s > LONG_CALL_S and self._services.run_in_fork is not None:
            self._checkpoints.write(self._services.run_in_fork(self._state.new_checkpoint))
        else:
            self._checkpoints.write(self._state.new_checkpoint())

    @override
    def roll_back(self, record: CallRecord, failure: FailedAttempt, position: Position) -> None:
        self._failed_at = position
        before = self._hash_before
        if failure.changed_constant or before is None or before != self._hash():
            self._hash_before = None
            self._restore()

    @override
    def roll_back_query(self, method: str) -> QueryWrites | None:
        if self._checkpoints.large:
            return None  # pickling it after each query would take too long
        error = self._state.query_error(method, self._checkpoints.latest)
        if error is not None:
            self._restore()
        return error

    @override
    def copy_constants(self) -> None:
        if self._checkpoints.journal:  # otherwise `roll_back` has just loaded copies
            self.forget_calls()
            self._restore()

    @override
    def forget_calls(self) -> None:
        self._checkpoints.renew(self._state.name, self._state.checkpoint_or_raise)

    def _restore(self) -> None:
        """Restore the state from the checkpoint and journal, or mark the object broken."""
        state, checkpoints = self._state, self._checkpoints
        try:
            retry_on_recursion_error(
                partial(state.restore, checkpoints.latest, checkpoints.journal)
            )
        except BaseException:
            log.exception("%r is broken: its state could not be restored", state.name)
            state.mark_broken()

    def _hash(self) -> bytes | None:
        try:
            return blake2b(self._state.pack()).digest()
        except Refused:
            return None
