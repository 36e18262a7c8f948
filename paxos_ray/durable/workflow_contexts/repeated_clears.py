"""Repeats a `clear` when a step runs again and fills the object with other values.

A skipped `clear` leaves the values of earlier attempts in the object. That is right if this attempt
adds them too, in any order, and it spares a queue's workers from processing them twice. Otherwise,
the attempt starts a new *round*: it repeats the `clear` and its own calls since then, under keys
that include the round's number. Later attempts find that number among the step's keys.

Usually, the difference is certain only when the attempt ends. But if its first call after `clear`
adds a batch, and that batch is new, the round starts before anyone sees both batches.
"""

import threading
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.workflow_contexts.call_targets import CallId, Write
from paxos_ray.durable.workflow_contexts.earlier_calls import HeldKeys, KeyName, ids_of
from paxos_ray.handles.idempotency import IdempotencyKey, MethodWithKey, _call_with
from paxos_ray.handles.sending import Call
from paxos_ray.machines.standard.roles import Effect

type MakeKey = Callable[[KeyName], IdempotencyKey]


class _MadeCall(NamedTuple):
    call: Call
    id: CallId


@dataclass(slots=True)
class _Refill:
    """A skipped `clear` and the `calls` since then, and earlier attempts' `unrepeated` calls."""

    unrepeated: set[str]
    calls: list[_MadeCall] = field(default_factory=list)


class RepeatedClears:
    """Follows the calls that a step makes to its own island when it runs again. Thread-safe.

    `counts` has the attempt's number of calls by digest, and `call_id` is the step's.
    """

    def __init__(self, held: HeldKeys, call_id: str, counts: dict[str, int]) -> None:
        self._held = held
        self._call_id = call_id
        self._counts = counts
        self._lock = threading.RLock()
        self._rounds: dict[str, int] = {}
        self.refills: dict[str, _Refill] = {}
        """The objects that will end up with exactly this attempt's values."""

    def add(self, write: Write, call: Call, id: CallId, make_key: MakeKey) -> KeyName:
        """Record a call that is about to be made, and return the name of its key. May block."""
        name, effect = write.target.object, write.role.effect
        with self._lock:
            if effect is Effect.CLEAR and name not in self.refills:
                self._begin(name, id.id)
            if (refill := self.refills.get(name)) is not None:
                is_new = id.id not in refill.unrepeated
                refill.unrepeated.discard(id.id)
                is_first_batch = effect is Effect.ADD_MANY and len(refill.calls) == 1
                if is_first_batch and is_new and refill.unrepeated:
                    self._repeat(name, make_key)
            if getattr(call[0], "_delay_ms", 0):  # a delayed message may outlast any `clear`
                return KeyName(id.id)
            if refill is not None and effect is not Effect.OTHER:
                refill.calls.append(_MadeCall((call[0], *deepcopy(call[1:])), id))
            else:  # the step has used the call's result, which a repetition might not match
                self.give_up(name)
            return KeyName(id.id, self._rounds.get(name, 0))

    def _begin(self, name: str, clear_id: str) -> None:
        held = self._held.on(name)
        rounds = [key.round for key in held if key.id == clear_id]
        round = self._rounds[name] = max([self._rounds.get(name, 0), *rounds])
        if round in rounds:
            earlier = {key.id for key in held if key.round == round}
            self.refills[name] = _Refill(earlier - ids_of(self._call_id, self._counts.copy()))

    def give_up(self, name: str) -> None:
        """Never repeat the `clear` that this attempt has skipped for an object, if any."""
        with self._lock:
            self.refills.pop(name, None)

    def finish(self, make_key: MakeKey) -> None:
        """Replace the values that only earlier attempts have added. Blocks."""
        with self._lock:
            for name, refill in self.refills.items():
                if refill.unrepeated:
                    self._repeat(name, make_key)

    def _repeat(self, name: str, make_key: MakeKey) -> None:
        refill = self.refills[name]
        round = 1 + max(self._rounds[name], *(key.round for key in self._held.on(name)))
        responses = [
            _send(call, make_key(KeyName(id.id, round)))
            for call, id in refill.calls
            if not id.numbered.is_refused
        ]
        for response in filter(None, responses):
            response.result()
        self._rounds[name] = round
        refill.unrepeated.clear()

    def at_checkpoint(self, rounds: Mapping[str, int]) -> dict[str, int]:
        """Adopt a checkpoint's rounds, and return the current ones.

        An attempt that resumes here could not repeat the calls so far, so they stay as they are.
        """
        with self._lock:
            self.refills.clear()
            for name, round in rounds.items():
                self._rounds[name] = max(round, self._rounds.get(name, 0))
            return {name: round for name, round in self._rounds.items() if round}


def _send(call: Call, key: IdempotencyKey) -> Response[Any] | None:
    """Repeat a call under a key, and return its response unless it has already arrived."""
    method, args, kwargs = call
    if isinstance(method, MethodWithKey):  # a queue's `put` or `put_async`
        _call_with(method.args[0].put, key, *args, **kwargs)
        return None
    response: Response[Any] = method.keyed(key)._remote(args, kwargs)  # noqa: SLF001 - internal API
    return response
