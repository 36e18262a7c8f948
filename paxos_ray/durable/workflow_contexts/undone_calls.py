"""Keeps a step from succeeding by skipping a call that an earlier attempt has undone.

A step that charges, and refunds in `except`, would skip the charge when it runs again. Nothing says
what a write means, so any write during the handling of an error counts as a possible *undo* of the
attempt's earlier calls to the same target. The attempt notes it on the island before it makes it,
in case its process dies. It withdraws the note once it has continued past the error.

A later attempt that repeats an undone call must repeat the undo too, as it does if both belong to
a `try` and its `finally`. Otherwise it fails when it would have succeeded.
"""

import threading
from collections import deque
from collections.abc import Container, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.call_keys import ids_in_chain
from paxos_ray.durable.workflow_contexts.call_targets import CallId, CallTarget, NumberedCall, Write
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.machines.errors import IdempotencyConflict
from paxos_ray.wire.errors import PaxosError

_KIND: Final = "undo"

_KEPT_CALLS: Final = 8
"""An undo lists this many of the first calls to its target, and as many of the latest.

One is enough to recognize an attempt that has skipped them.
"""

_KEPT_ERRORS: Final = 100
"""How many withdrawn undos are remembered, in case their error ends the attempt after all."""

_CONFLICT: Final = (
    "the step {step} skipped its call to {call}, because an earlier attempt had made it. But that "
    "attempt then called {undo} while it handled an error, which may have undone the call. To "
    "make all of the step's calls again, retry the run from this step with new_keys=True. To "
    "prevent this, undo work in a separate step. If that second call undoes nothing, give it an "
    "idempotency_key, or make it a query if it only reads"
)


class _Note(NamedTuple):
    """An undo as it is stored. `undone` has the ID and name of earlier calls to its target."""

    attempt: int
    name: str
    digest: str
    number: int
    undone: list[tuple[str, str]]


@dataclass(slots=True, eq=False)
class _MadeCall:
    """A call, the error that was being handled when it was made, and its note if it is an undo."""

    id: str
    name: str
    numbered: NumberedCall
    error: BaseException | None
    note: str = ""


class UndoneCalls:
    """Notes one attempt's undos, and checks it against those of earlier attempts. Thread-safe."""

    def __init__(self, records: StepRecords, attempt: int, is_repeat: bool) -> None:
        self._records = records
        self._attempt = attempt
        self._is_repeat = is_repeat
        self._lock = threading.RLock()  # a finalizer may make a call at any moment
        self._calls: dict[CallTarget, list[_MadeCall]] = {}
        self._noted: list[_MadeCall] = []
        self._withdrawn: deque[_MadeCall] = deque(maxlen=_KEPT_ERRORS)
        self._fixed: deque[BaseException] = deque(maxlen=_KEPT_ERRORS)
        self.repeatable: dict[str, CallTarget] = {}
        """The calls that an earlier attempt may have made too, by ID."""

    def add(self, write: Write, id: CallId, error: BaseException | None) -> Response[None] | None:
        """Record a call that is about to be made while `error` is being handled.

        Returns the response to the change of notes that this causes, if any.
        """
        with self._lock:
            is_overwrite = write.role.is_repeatable
            calls = [] if is_overwrite else self._calls.setdefault(write.target, [])
            if error is not None and id.numbered.tries and _was_raised_by(error, id.id, calls):
                self._fixed.append(error)  # the handler has fixed the cause, and tries again
            while error is not None and any(error is each for each in self._fixed):
                error = error.__context__
            call = _MadeCall(id.id, write.name, id.numbered, error)
            response = None
            if error is not None or self._noted:
                response = self._update_notes(call, id.digest, calls)
            calls.append(call)
            if len(calls) > 2 * _KEPT_CALLS:
                del calls[_KEPT_CALLS]
            if self._is_repeat and not is_overwrite:
                self.repeatable[id.id] = write.target
        return response

    def _update_notes(
        self, call: _MadeCall, digest: str, earlier: list[_MadeCall]
    ) -> Response[None] | None:
        handled = self._unfixed_in(call.error)
        # A call from the same handler, or from one that has ended, is not what this one undoes.
        undone = [
            (each.id, each.name)
            for each in earlier
            if each.error is not call.error
            and (each.error is None or id(each.error) in handled)
            and not each.numbered.is_refused
        ]
        withdrawn = self._withdraw(handled)
        if call.error is not None and undone:
            note = _Note(self._attempt, call.name, digest, call.numbered.number, undone)
            call.note = note_of(_KIND, note)
            self._noted.append(call)
        return self._send([call.note] if call.note else [], withdrawn)

    def _unfixed_in(self, error: BaseException | None) -> set[int]:
        return set() if error is None else ids_in_chain(error) - set(map(id, self._fixed))

    def _withdraw(self, handled: set[int]) -> list[str]:
        """Withdraw the undos that were refused or belong to other errors. Returns their notes."""
        noted, self._noted = self._noted, []
        notes = []
        for call in noted:
            if id(call.error) in handled and not call.numbered.is_refused:
                self._noted.append(call)
            else:
                self._withdrawn.append(call)
                notes.append(call.note)
        return notes

    def _send(self, added: list[str], removed: list[str]) -> Response[None] | None:
        if added or removed:
            with suppress(PaxosError):  # a note must not keep the step from cleaning up
                return self._records.change_notes(added, set(removed).difference(added))
        return None

    def note_end(self, error: BaseException) -> None:
        """Keep exactly the notes that belong to the error that has ended the attempt."""
        with self._lock:
            self._noted += self._withdrawn
            withdrawn = self._withdraw(self._unfixed_in(error))
            self._send([call.note for call in self._noted], withdrawn)

    def check(self, step: str, counts: Mapping[str, int], refilled: Container[str]) -> None:
        """Raise `IdempotencyConflict` if the attempt must not succeed. Blocks.

        `counts` has its number of calls by digest, including those before its checkpoint. The
        `refilled` objects contain only its own values, whatever earlier attempts did to them.
        """
        for note in map(_Note._make, self._records.notes(_KIND) if self.repeatable else ()):
            if note.attempt != self._attempt and counts.get(note.digest, 0) < note.number:
                for id, name in reversed(note.undone):
                    if id in self.repeatable and self.repeatable[id].object not in refilled:
                        text = _CONFLICT.format(step=step, call=name, undo=note.name)
                        raise IdempotencyConflict(text)


def _was_raised_by(error: BaseException, id: str, calls: list[_MadeCall]) -> bool:
    """Return whether `error` is the refusal of the call with this ID."""
    refused = next((call for call in reversed(calls) if call.id == id), None)
    if refused is None or refused.error is error:
        return False
    response = refused.numbered.response
    return response is None or response.error is error or isinstance(error, PaxosError)
