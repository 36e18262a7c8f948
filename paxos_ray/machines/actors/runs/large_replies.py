"""Retains the large values behind stored replies (since `Feature.LARGE_CALLS`).

A reply that is too large for the log is stored as a placeholder: for its caller until that confirms
it, and under its idempotency key, if any. Each of these copies has its own key in `REFERENCES_MAP`,
so the value is backed up and freed like any other.
"""

import json
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.runs.values import PLACEHOLDER, REFERENCES_MAP
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.map import Map

_PREFIX: Final = "/reply/"


def key_of_result(name: str, key: str) -> str:
    """Return the `REFERENCES_MAP` key for the result of an object's idempotency key."""
    both = f"{len(name)}:{name}{key}".encode("utf-8", "surrogatepass")
    return f"{_PREFIX}key/{blake2b(both, digest_size=20).hexdigest()}"


def _prefix_of_replies(caller: str, *numbers: int) -> str:
    """Return the start of the `REFERENCES_MAP` keys for a caller's replies.

    A whole key has three numbers: the slot, the last call of the commit, and the call. Keys sort in
    the order of their numbers.
    """
    return f"{_PREFIX}caller/{caller}/" + "".join(f"{number:019}/" for number in numbers)


class LargeReplies:
    """Updates the references in a replica's `objects`. It has no replicated state of its own."""

    placeholder = PLACEHOLDER

    def __init__(self, objects: Mapping[str, object]) -> None:
        self._objects = objects
        self._is_enabled = False
        self.is_used = False
        """False only if no value is retained, so that most calls can skip this object."""

    def set_level(self, level: int) -> None:
        """Note the island's feature level, after it is raised or the objects are restored."""
        self._is_enabled = level >= Feature.LARGE_CALLS
        self.is_used = REFERENCES_MAP in self._objects

    @property
    def size_bytes(self) -> int:
        """The total size of the retained values."""
        references = self._references()
        rows = [] if references is None else references.prefix(_PREFIX)[0]
        return sum(dict(filter(None, (_id_and_size(value) for _, value, _ in rows))).values())

    def keep(self, key: str, reply: bytes) -> None:
        """Retain a reply's value under a key, if the reply is a placeholder."""
        if not reply.startswith(PLACEHOLDER) or (references := self._references()) is None:
            return
        try:
            reference = json.loads(reply.rpartition(b"\n")[2])
        except ValueError, RecursionError:
            return
        if _id_and_size(reference) is not None:
            references.put(_silent_context(), key, reference)
            self.is_used = True

    def keep_reply(self, caller: str, slot: int, last: int, number: int, reply: bytes) -> None:
        """Retain the value of a caller's reply, in a commit whose last call is `last`."""
        self.keep(_prefix_of_replies(caller, slot, last, number), reply)

    def drop_replies(self, caller: str, *numbers: int) -> None:
        """Drop all of a caller's values, or those of one commit, given its slot and last call."""
        self.drop(_prefix_of_replies(caller, *numbers))

    def has(self, key: str) -> bool:
        """Return whether a value is retained under a key."""
        references = self._references()
        return references is not None and references.contains(key)

    def drop_confirmed(self, caller: str, slot: int, mark: int) -> None:
        """Drop the values of a caller's commits to a slot, up to its low-water mark."""
        if (references := self._references()) is not None:
            span = _prefix_of_replies(caller, slot), _prefix_of_replies(caller, slot, mark + 1)
            references.delete_range(_silent_context(), *span)

    def drop(self, prefix: str) -> None:
        """Drop the values whose keys start with a prefix."""
        if (references := self._references()) is not None:
            references.delete_prefix(_silent_context(), prefix)

    def _references(self) -> Map[Any] | None:
        references = self._objects.get(REFERENCES_MAP)
        return references if self._is_enabled and isinstance(references, Map) else None


def _id_and_size(reference: object) -> tuple[str, int] | None:
    match reference:
        case [int(), str(id), int(size), int()]:
            return id, size
    return None


def _silent_context() -> Context:
    """Return a context that discards events. Keys that never expire need no time or position."""
    return Context(NOTHING, 0)
