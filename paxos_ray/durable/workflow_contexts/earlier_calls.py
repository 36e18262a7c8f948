"""Finds the IDs that a step's earlier attempts gave to its calls, possibly on another Python.

An ID is derived from the call's digest, which had several forms (see `CallForms`). The island lists
the keys and runs that the step holds, so a repeated call takes whichever of its IDs is among them.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from paxos_ray.durable.calling.context_base import id_of_call
from paxos_ray.durable.workflow_contexts.step_records import StepRecords
from paxos_ray.machines.actors.schema.erasure_rows import is_hashed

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


class HeldKeys:
    """The keys of a step's earlier attempts, which are read once for each object or group."""

    def __init__(self, records: StepRecords) -> None:
        self._records = records
        self._by_object: dict[str, set[KeyName]] = {}

    def on(self, name: str) -> set[KeyName]:
        """Return the keys for an object or group on the step's own island. May block."""
        if name not in self._by_object:
            self._by_object.setdefault(name, set(map(name_in_key, self._records.keys_on(name))))
        return self._by_object[name]


class EarlierCalls:
    """The calls of earlier attempts, given the `(object, key)` pairs that the step holds."""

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
