"""The large values that runs keep, from `Feature.RUN_VALUES` on.

Each has a key in `REFERENCES_MAP`, so it is copied, backed up and archived like a value of a large
map. The key begins with the holder of its run, and goes when the run is deleted or continues as
new. See `durable.calling.large_values` for how the bytes get to the voters.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.map import Map

REFERENCES_MAP: Final = "large values"
"""The name of the map that refers to each large value. Values without a reference are deleted."""

PLACEHOLDER: Final = b"\x80\x05cpaxos_ray.durable.large_values\nLargeValue\n"
"""The beginning of a payload that stands for a large value. The payload has the value's digest.
The name in it is part of the format, and is never imported."""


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

    def drop(self, context: Context, holder: str) -> None:
        """Drop the values of a run, or of all runs of a group."""
        if (references := self._references(context)) is not None:
            references.delete_prefix(_aside(context), f"/{holder}")

    def drop_unused(
        self, context: Context, holder: str, digests: Iterable[str], payloads: Iterable[bytes]
    ) -> None:
        """Drop the values of a run, but for those with these `digests`, or in these `payloads`."""
        references = self._references(context)
        prefix = key_of_value(holder, "")
        if references is None or not references.count(prefix):
            return
        kept = set(digests)
        placeholders = b"".join(payload for payload in payloads if PLACEHOLDER in payload)
        rows, _ = references.prefix(prefix)
        aside = _aside(context)
        for key, _, _ in rows:
            digest = key.removeprefix(prefix)
            if digest not in kept and digest.encode() not in placeholders:
                references.delete(aside, key)

    def _references(self, context: Context) -> Map[Any] | None:
        references = self._objects.get(REFERENCES_MAP)
        is_usable = context.level >= Feature.RUN_VALUES
        return references if is_usable and isinstance(references, Map) else None


def _aside(context: Context) -> Context:
    """A context whose events are dropped. Too many would displace those that hosts wait for."""
    return Context(context.position, context.stamp, level=context.level)
