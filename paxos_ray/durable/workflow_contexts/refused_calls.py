"""Replays the refusals that led a step's earlier attempt to make other calls.

If a step fixes the cause of a refusal and repeats the call, a rerun finds the call applied. It
would then skip the fix, and mistake the next equal call for it. So an attempt notes a refusal
before it makes another call, and a rerun receives the same error.

A failed attempt withdraws the refusals that it has not overcome, so that a retry tries those calls.
The exception is one that it has handled by changing the same target, since that may be the fix.
"""

import threading
from base64 import b85decode, b85encode
from collections import deque
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.response import Response
from paxos_ray.client.session import deliver
from paxos_ray.durable.calling.call_keys import ids_in_chain
from paxos_ray.durable.data.protocol import decode_reply, encode_failure
from paxos_ray.durable.workflow_contexts.call_targets import CallId, CallTarget, NumberedCall
from paxos_ray.durable.workflow_contexts.step_records import StepRecords, note_of
from paxos_ray.machines.classes.results import raised
from paxos_ray.wire.errors import PaxosError

_KIND: Final = "refusal"

_WATCHED_CALLS: Final = 64
_MAX_BYTES: Final = 1 << 20
"""The total size of an attempt's noted errors. Later refusals are not replayed."""


class RefusedCalls:
    """Notes and replays the refusals of one attempt's calls. Thread-safe."""

    def __init__(self, records: StepRecords, is_repeat: bool) -> None:
        self._records = records
        self._lock = threading.RLock()  # a finalizer may make a call at any moment
        notes = records.notes(_KIND) if is_repeat else ()
        self._errors: dict[tuple[str, int], str] = {(id, tries): text for id, tries, text in notes}
        self._watched: deque[CallId] = deque(maxlen=_WATCHED_CALLS)
        self._latest: dict[str, NumberedCall] = {}  # the last try of each call with a note
        self._last_calls: dict[CallTarget, str] = {}  # the ID of each target's latest call
        self._followed: set[str] = set()  # the noted calls whose target has had another call
        self._size = 0

    def note_earlier(self, id: CallId, target: CallTarget) -> Response[None] | None:
        """Note the refusals that precede a call. Returns the response, if there are any."""
        with self._lock:
            added = []
            for earlier in [each for each in self._watched if each.numbered.is_answered]:
                self._watched.remove(earlier)
                if earlier.id != id.id and (note := self._note_for(earlier)):
                    added.append(note)
            previous = self._last_calls.get(target, id.id)
            self._last_calls[target] = id.id
            if previous != id.id and previous in self._latest:
                self._followed.add(previous)
            if id.id in self._latest:
                self._latest[id.id] = id.numbered
        with suppress(PaxosError):  # a note must not keep the step from making its call
            return self._records.change_notes(added) if added else None
        return None

    def _note_for(self, id: CallId) -> str:
        response = id.numbered.response
        if response is None or not response.is_refused or self._size > _MAX_BYTES:
            return ""
        assert response.error is not None
        text = b85encode(encode_failure(raised(response.error))).decode()
        self._size += len(text)
        self._errors[id.id, id.numbered.tries] = text
        self._latest.setdefault(id.id, id.numbered)
        return note_of(_KIND, (id.id, id.numbered.tries, text))

    def replay(self, id: CallId) -> Response[Any] | None:
        """Return the refusal that a call has met before. Otherwise, watch for its response."""
        with self._lock:
            if (text := self._errors.get((id.id, id.numbered.tries))) is None:
                self._watched.append(id)
                return None
            self._latest[id.id] = id.numbered
        response: Response[Any] = Response()
        deliver(response, decode_reply(b85decode(text)))
        return response

    def note_failure(self, error: BaseException) -> None:
        """Withdraw the refusals that the next attempt should not meet again."""
        causes = ids_in_chain(error)
        with self._lock:
            refused = {
                name
                for name, call in self._latest.items()
                if call.response is not None
                and call.is_refused
                and (name not in self._followed or id(call.response.error) in causes)
            }
            errors = self._errors.items()
            notes = [note_of(_KIND, (*name, text)) for name, text in errors if name[0] in refused]
        if notes:
            with suppress(PaxosError):
                self._records.change_notes((), notes)
