"""The large values that runs keep, from `Feature.RUN_VALUES` on.

Each has a key in `REFERENCES_MAP`, so it is copied, backed up and archived like a value of a large
map. The key begins with the holder of its run, and goes when the run is deleted or continues as
new. See `durable.calling.large_values` for how the bytes get to the voters.

From `Feature.DEPENDENT_RUNS` on, a run also *shares* the value of each `Stored` that it has got
from another. That takes two keys: one by the run's holder, to drop it, and one by the digest, for a
`Stored` whose own key is gone.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping
from typing import Any, Final

from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.map import Map

REFERENCES_MAP: Final = "large values"
"""The name of the map that refers to each large value. Values without a reference are deleted."""

PLACEHOLDER: Final = b"\x80\x05cpaxos_ray.durable.large_values\nLargeValue\n"
"""The beginning of a payload that stands for a large value. The payload has the value's digest.
The name in it is part of the format, and is never imported."""

STORED: Final = b"Stored"
"""A pickle without these bytes has no `Stored`."""

_STORED_KEY: Final = re.compile(rb"/[0-9a-f]{40}/[0-9a-f]{40}")
_BY_HOLDER: Final = "/shared by"
_BY_DIGEST: Final = "/shared"


def stored_keys(pickled: bytes) -> list[str]:
    """The key of each `Stored` in a pickle, which the store cannot load."""
    found = _STORED_KEY.findall(pickled) if STORED in pickled else ()
    return [key.decode() for key in found]


def digest_in(key: str) -> str:
    """The digest in a `key_of_value`."""
    _, _, digest = key.rpartition("/")
    return digest


def shared_prefix(digest: str) -> str:
    """The beginning of the keys in `REFERENCES_MAP` by which runs share a value."""
    return f"{_BY_DIGEST}/{digest}/"


def key_of_value(holder: str, digest: str) -> str:
    """The key in `REFERENCES_MAP`. That of a large map never begins with a slash."""
    return f"/{holder}/{digest}"


class RunValues:
    """Changes the references among these `objects` of a replica. It has no state of its own."""

    __slots__ = ("_objects",)

    def __init__(self, objects: Mapping[str, object]) -> None:
        self._objects = objects

    def keep(self, context: Context, holder: str, digest: str, reference: Any) -> None:
        """Let a run keep a value, even if the island is full. Its sender has created the map."""
        if (references := self._references(context)) is not None:
            references.put(_aside(context), key_of_value(holder, digest), reference)

    def share(self, context: Context, holder: str, keys: Iterable[str], outer: str = "") -> None:
        """Let a run keep the values that have had these `keys`, unless they are gone. If they are
        within its value with the digest `outer`, they also get keys below that one, and so are
        shared together with it."""
        references = self._references(context)
        if references is None or context.level < Feature.DEPENDENT_RUNS:
            return
        aside = _aside(context)
        for key in keys:
            for found, reference in _values_at(references, key):
                digest = digest_in(found)
                own = key_of_value(holder, digest)
                if outer:
                    references.put(aside, f"{key_of_value(holder, outer)}/{digest}", reference)
                is_own = found == own and references.contains(own)
                if not (is_own or references.contains(_BY_HOLDER + own)):
                    references.put(aside, _BY_HOLDER + own, reference)
                    references.put(aside, shared_prefix(digest) + holder, reference)

    def drop(self, context: Context, holder: str) -> None:
        """Drop the values of a run, or of all runs of a group."""
        if (references := self._references(context)) is not None:
            references.delete_prefix(_aside(context), f"/{holder}")
            _drop_shared(context, references, holder, kept=())

    def drop_unused(
        self, context: Context, holder: str, digests: Iterable[str], payloads: Iterable[bytes]
    ) -> None:
        """Drop the values of a run, but for those with these `digests`, or in these `payloads`."""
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
        aside = _aside(context)
        for key, _, _ in rows:
            digest, _, _ = key.removeprefix(prefix).partition("/")
            if digest not in kept and digest.encode() not in placeholders:
                references.delete(aside, key)

    def _references(self, context: Context) -> Map[Any] | None:
        references = self._objects.get(REFERENCES_MAP)
        is_usable = context.level >= Feature.RUN_VALUES
        return references if is_usable and isinstance(references, Map) else None


def _values_at(references: Map[Any], key: str) -> list[tuple[str, Any]]:
    """The key and the reference of a value, and of those within it. If its run is gone, this has
    only the value itself, provided that another run shares it."""
    rows, _ = references.prefix(key)
    if rows:
        return [(found, reference) for found, reference, _ in rows]
    rows, _ = references.prefix(shared_prefix(digest_in(key)), 1)
    return [(key, reference) for _, reference, _ in rows]


def _drop_shared(context: Context, references: Map[Any], holder: str, kept: Container[str]) -> None:
    """Drop the values that a run or a group shares, but for those with the `kept` digests."""
    rows, _ = references.prefix(f"{_BY_HOLDER}/{holder}")
    for key, _, _ in rows:
        *_, run, digest = key.split("/")
        if digest not in kept:
            references.delete(_aside(context), key)
            references.delete(_aside(context), shared_prefix(digest) + run)


def _aside(context: Context) -> Context:
    """A context whose events are dropped. Too many would displace those that hosts wait for."""
    return Context(context.position, context.stamp, level=context.level)
