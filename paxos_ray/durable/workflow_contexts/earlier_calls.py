"""What a step's earlier attempts did: the IDs of their calls, and the objects that they cleared."""

import re
import threading
from collections.abc import Callable, Iterable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.context_base import id_of_call
from paxos_ray.durable.workflow_contexts.call_targets import CallId, Write
from paxos_ray.durable.workflow_contexts.step_records import StepRecords
from paxos_ray.handles.idempotency import IdempotencyKey, MethodWithKey, _call_with
from paxos_ray.handles.sending import Call
from paxos_ray.machines.actors.schema.erasure_rows import is_hashed
from paxos_ray.machines.standard.roles import Effect

type MakeKey = Callable[[KeyName], IdempotencyKey]

type HeldKeys = Callable[[str], set[KeyName]]
"""Returns a step's keys for an object or group on its own island. May block."""

# The end of a key. See `KeyName` and `with_holder`.
_ID: Final = re.compile(r"(?:\0 round (?P<round>\d+) )?(?P<id>[0-9a-f]{32})(?:\0 step \w+)?\Z")


class KeyName(NamedTuple):
    """The part of an automatic key that identifies its call. For `round`, see `RepeatedClears`."""

    id: str
    round: int = 0

    def __str__(self) -> str:
        return f"\0 round {self.round} {self.id}" if self.round else self.id


UNKNOWN: Final = KeyName("")
"""Stands for a key that was too long to be stored as it is."""


def name_in_key(key: str) -> KeyName:
    """Return the `KeyName` that a stored key was built from, or `UNKNOWN`."""
    found = None if is_hashed(key) else _ID.search(key)
    return UNKNOWN if found is None else KeyName(found["id"], int(found["round"] or 0))


def ids_of(call_id: str, counts: Mapping[str, int]) -> set[str]:
    """Return the IDs of a step's calls, given how many it has made with each digest."""
    return {
        id_of_call(call_id, digest, number)
        for digest, count in counts.items()
        for number in range(1, count + 1)
    }


def held_keys(records: StepRecords) -> HeldKeys:
    """Return a function that reads the keys of a step's earlier attempts, once for each name."""
    return cache(lambda name: set(map(name_in_key, records.keys_on(name))))


class EarlierCalls:
    """Finds the IDs that a step's earlier attempts gave to its calls, possibly on another Python.

    An ID is derived from the call's digest, which had several forms (see `CallForms`). The island
    lists the keys and runs that the step holds, so a repeated call takes whichever of its IDs is
    among them. `held` has them as `(object, key)` pairs.
    """

    def __init__(self, call_id: str, held: Iterable[tuple[str, str]]) -> None:
        self._call_id = call_id
        self._held = {id: name for name, key in held if (id := name_in_key(key).id)}
        self._counts: dict[str, int] = {}

    def find(self, digests: list[str], counts: Mapping[str, int]) -> tuple[str, int] | None:
        """Count a call, and return the digest and number under which it was made before, if any.

        `digests` starts with the form that new calls use, and `counts` holds the number of IDs that
        each digest has been given so far.
        """
        for digest in digests:
            self._counts[digest] = max(self._counts.get(digest, 0), counts.get(digest, 0)) + 1
        usual = digests[0], counts.get(digests[0], 0) + 1
        for digest, count in (usual, *((each, self._counts[each]) for each in digests)):
            if id_of_call(self._call_id, digest, count) in self._held:
                return digest, count
        return None

    def has_unrepeated(self, name: str, counts: Mapping[str, int]) -> bool:
        """Return whether the object `name` had a call that this attempt has not yet repeated."""
        repeated = ids_of(self._call_id, counts)
        return any(owner == name and id not in repeated for id, owner in self._held.items())


class _MadeCall(NamedTuple):
    call: Call
    id: CallId


@dataclass(slots=True)
class _Refill:
    """A skipped `clear` and the `calls` since then, and earlier attempts' `unrepeated` calls."""

    unrepeated: set[str]
    calls: list[_MadeCall] = field(default_factory=list)


class RepeatedClears:
    """Repeats a `clear` when a step runs again and fills the object with other values.

    A skipped `clear` leaves the values of earlier attempts in the object. That is right if this
    attempt adds them too, in any order, and it spares a queue's workers from processing them twice.
    Otherwise, the attempt starts a new *round*: it repeats the `clear` and its own calls since
    then, under keys that include the round's number. Later attempts find that number among the
    step's keys.

    Usually, the difference is certain only when the attempt ends. But if its first call after
    `clear` adds a batch, and that batch is new, the round starts before anyone sees both batches.

    Only calls to the step's own island are followed. `counts` has the attempt's number of calls by
    digest, and `call_id` is the step's. Thread-safe.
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
        held = self._held(name)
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
        round = 1 + max(self._rounds[name], *(key.round for key in self._held(name)))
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
