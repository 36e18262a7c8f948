"""Finds the IDs that a step's earlier attempts gave to its calls, possibly on another Python.

An ID is derived from the call's digest, which had several forms (see `CallForms`). The island lists
the keys and runs that the step holds, so a repeated call takes whichever of its IDs is among them.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from paxos_ray.durable.calling.context_base import id_of_call
from paxos_ray.machines.actors.schema.erasure_rows import is_hashed

_ID: Final = re.compile(r"([0-9a-f]{32})(?:\0 step \w+)?\Z")  # ends a key; see `with_holder`


class EarlierCalls:
    """The calls of earlier attempts, given the `(object, key)` pairs that the step holds."""

    def __init__(self, call_id: str, held: Iterable[tuple[str, str]]) -> None:
        self._call_id = call_id
        ids = ((_ID.search(key), name) for name, key in held if not is_hashed(key))
        self._held = {found[1]: name for found, name in ids if found}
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
        repeated = {
            id_of_call(self._call_id, digest, number)
            for digest, count in counts.items()
            for number in range(1, count + 1)
        }
        return any(owner == name and id not in repeated for id, owner in self._held.items())
