"""Large values that runs retain (since `Feature.RUN_VALUES`), and those behind stored replies.

Each value has a key in `REFERENCES_MAP`, so it is copied, backed up and archived like a large map's
values. The key starts with the run's holder and is removed when the run is deleted or continues as
new. See `durable.calling.large_values` for how the bytes reach the voters.

Since `Feature.DEPENDENT_RUNS`, a run also *shares* the value of each `Stored` that it receives from
another run. Sharing uses two keys: one by the run's holder, for dropping the value, and one by
digest, for resolving a `Stored` whose own key is gone.

The packs of `turns.items` have keys in the same map.
"""

import json
import re
from collections import deque
from collections.abc import Container, Iterable, Mapping
from hashlib import blake2b
from typing import Any, Final

from paxos_ray.core.log import NOTHING
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.map import Map

REFERENCES_MAP: Final = "large values"
"""The name of the map that refers to each large value. Values without a reference are deleted."""

PLACEHOLDER: Final = b"\x80\x05cpaxos_ray.durable.large_values\nLargeValue\n"
"""The prefix of a placeholder payload, which contains a large value's digest.

The class name is part of the format and is never imported.
"""

STORED: Final = b"Stored"
"""A pickle without these bytes contains no `Stored`."""

LENT: Final = "lent"
"""The holder in the key of a value that a session has lent."""

PACKS: Final = "/items/"
"""The prefix of the keys of packs. The digest follows."""

BACKUPS: Final = "/backup/"
"""The prefix of ephemeral keys that keep freed packs from being deleted right away."""

MAX_FREED: Final = 10_000
"""The number of freed packs that a replica remembers."""

_STORED_KEY: Final = re.compile(rb"/[0-9a-f]{40}/[0-9a-f]{40}")
_BY_HOLDER: Final = "/shared by"
_BY_DIGEST: Final = "/shared"

_PREFIX: Final = "/reply/"


def stored_keys(pickled: bytes) -> list[str]:
    """Return the key of each `Stored` in a pickle, which the store cannot load."""
    found = _STORED_KEY.findall(pickled) if STORED in pickled else ()
    return [key.decode() for key in found]


def digest_in(key: str) -> str:
    """Extract the digest from a `key_of_value`."""
    _, _, digest = key.rpartition("/")
    return digest


def shared_prefix(digest: str) -> str:
    """Return the prefix of the `REFERENCES_MAP` keys through which runs share a value."""
    return f"{_BY_DIGEST}/{digest}/"


def key_of_value(holder: str, digest: str) -> str:
    """Return a value's `REFERENCES_MAP` key. Large-map keys never start with a slash."""
    return f"/{holder}/{digest}"


class RunValues:
    """Updates the references in a replica's `objects`."""

    def __init__(self, objects: Mapping[str, object]) -> None:
        self._objects = objects
        self.freed_packs: deque[str] = deque(maxlen=MAX_FREED)
        """The digests of the latest freed packs, for the process to take. Not part of the state."""

    def is_lent(self, digest: str) -> bool:
        """Return whether a pack can be adopted."""
        references = self._references(_silent_context())
        return references is not None and references.contains(key_of_value(LENT, digest))

    def adopt_pack(self, digest: str) -> None:
        """Replace the loan of a pack with a lasting key."""
        context = _silent_context()
        references = self._references(context)
        assert references is not None
        references.put(context, PACKS + digest, references.get(key_of_value(LENT, digest)))
        references.delete(context, key_of_value(LENT, digest))

    def free_pack(self, digest: str) -> None:
        """Drop the key of an adopted pack."""
        context = _silent_context()
        if (references := self._references(context)) is not None:
            references.delete(context, PACKS + digest)
            self.freed_packs.append(digest)

    def keep(self, context: Context, holder: str, digest: str, reference: Any) -> None:
        """Retain a value for a run, even on a full island. The sender has created the map."""
        if (references := self._references(context)) is not None:
            references.put(_without_events(context), key_of_value(holder, digest), reference)

    def share(self, context: Context, holder: str, keys: Iterable[str], outer: str = "") -> None:
        """Make a run retain the values originally stored under `keys`, if they still exist.

        If they are nested in the run's value with the digest `outer`, they also get keys under that
        value's key, so they are shared along with it.
        """
        references = self._references(context)
        if references is None or context.level < Feature.DEPENDENT_RUNS:
            return
        silent = _without_events(context)
        for key in keys:
            for found, reference in _values_at(references, key):
                digest = digest_in(found)
                own = key_of_value(holder, digest)
                if outer:
                    references.put(silent, f"{key_of_value(holder, outer)}/{digest}", reference)
                is_own = found == own and references.contains(own)
                if not (is_own or references.contains(_BY_HOLDER + own)):
                    references.put(silent, _BY_HOLDER + own, reference)
                    references.put(silent, shared_prefix(digest) + holder, reference)

    def drop(self, context: Context, holder: str) -> None:
        """Drop the values of a run, or of all runs of a group."""
        if (references := self._references(context)) is not None:
            references.delete_prefix(_without_events(context), f"/{holder}")
            _drop_shared(context, references, holder, kept=())

    def drop_unused(
        self, context: Context, holder: str, digests: Iterable[str], payloads: Iterable[bytes]
    ) -> None:
        """Drop a run's values, except those listed in `digests` or referenced in `payloads`."""
        references = self._references(context)
        prefix = key_of_value(holder, "")
        if references is None or not any(map(references.count, (prefix, _BY_HOLDER + prefix))):
            return
        kept = set(digests)
        if context.level >= Feature.DEPENDENT_RUNS:
            payloads = list(payloads)
            kept.update(digest_in(key) for payload in payloads for key in stored_keys(payload))
            _drop_shared(context, references, holder, kept)
        placeholders = b"".join(payload for payload in payloads if PLACEHOLDER in payload)
        rows, _ = references.prefix(prefix)
        silent = _without_events(context)
        for key, _, _ in rows:
            digest, _, _ = key.removeprefix(prefix).partition("/")
            if digest not in kept and digest.encode() not in placeholders:
                references.delete(silent, key)

    def _references(self, context: Context) -> Map[Any] | None:
        references = self._objects.get(REFERENCES_MAP)
        is_usable = context.level >= Feature.RUN_VALUES
        return references if is_usable and isinstance(references, Map) else None


def _values_at(references: Map[Any], key: str) -> list[tuple[str, Any]]:
    """Return the key and reference of a value and of each value nested in it.

    If its run is gone, returns only the value itself, provided that another run shares it.
    """
    rows, _ = references.prefix(key)
    if rows:
        return [(found, reference) for found, reference, _ in rows]
    rows, _ = references.prefix(shared_prefix(digest_in(key)), 1)
    return [(key, reference) for _, reference, _ in rows]


def _drop_shared(context: Context, references: Map[Any], holder: str, kept: Container[str]) -> None:
    """Drop the values that a run or group shares, except for the digests in `kept`."""
    rows, _ = references.prefix(f"{_BY_HOLDER}/{holder}")
    for key, _, _ in rows:
        *_, run, digest = key.split("/")
        if digest not in kept:
            references.delete(_without_events(context), key)
            references.delete(_without_events(context), shared_prefix(digest) + run)


def _without_events(context: Context) -> Context:
    """Return a context that discards events, which could displace those that hosts await."""
    return Context(context.position, context.stamp, level=context.level)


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
    """Retains the large values behind stored replies (since `Feature.LARGE_CALLS`).

    A reply that is too large for the log is stored as a placeholder: for its caller until that
    confirms it, and under its idempotency key, if any. Each of these copies has its own key in
    `REFERENCES_MAP`, so the value is backed up and freed like any other.

    Updates the references in a replica's `objects`. It has no replicated state of its own.
    """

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
    return Context(NOTHING, 0, level=Feature.LARGE_CALLS)
