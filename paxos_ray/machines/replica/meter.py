"""Measures the objects of a replica, for the status and the `quota`."""

from __future__ import annotations

from collections.abc import Generator
from heapq import nlargest
from itertools import islice
from operator import itemgetter
from typing import Final

from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.operations import encode_full
from paxos_ray.machines.paging.weighing import Weighing
from paxos_ray.machines.replica.registry import ObjectRegistry
from paxos_ray.machines.standard.base import Standard

MAX_LISTED: Final = 100
"""The number of objects whose sizes are reported."""

KEYS: Final = "(idempotency keys)"
MESSAGES: Final = "(messages to objects)"
"""These parts of the state are listed like objects."""

_OBJECT_BYTES: Final = 500  # of an empty one
_RANKED_PER_STEP: Final = 5_000


class StateMeter:
    """Measures the objects of one registry. A round only looks at those that have changed."""

    def __init__(self, objects: ObjectRegistry) -> None:
        self._objects = objects
        self._changed = objects.changed = objects.names()
        self._sizes: dict[str, int] = {}
        self._sum = 0
        self._ranked: list[tuple[str, int]] = []
        self._journaled: dict[str, None] = {}
        self.total: int | None = None
        """The bytes of the state as of the last round; None before the first has ended."""
        self.growth = 0
        """The bytes that the last round has added to `total`."""
        self.largest: dict[str, int] = {}
        """The bytes of the state's `MAX_LISTED` largest objects, in falling order."""

    def close(self) -> None:
        """Stop following the changes."""
        self._objects.changed = None

    def measuring(self) -> Generator[None, None, None]:
        """One round, in short steps. Entries may be applied between them."""
        # An object with a journal can get a new checkpoint at any time.
        names, has_changed = self._changed | self._journaled, False
        self._changed.clear()
        for name in names:
            size = yield from self._weighing(name)
            growth = size - self._sizes.pop(name, 0)
            if size:
                self._sizes[name] = size
            self._sum += growth
            has_changed = has_changed or growth != 0
            yield
        if has_changed:
            self._ranked, rest = [], iter(self._sizes.items())
            while batch := list(islice(rest, _RANKED_PER_STEP)):
                self._ranked = _largest(self._ranked + batch)
                yield
        keys, messages = self._objects.keys.size_bytes, self._objects.messages.waiting.size_bytes
        before, self.total = self.total, self._sum + keys + messages
        self.growth = 0 if before is None else self.total - before
        listed = _largest([*self._ranked, (KEYS, keys), (MESSAGES, messages)])
        self.largest = {name: size for name, size in listed if size}

    def _weighing(self, name: str) -> Weighing:
        deployed, machine = self._objects.find_deployed(name), self._objects.standard(name)
        if deployed is not None and deployed.checkpoints.journal:
            self._journaled[name] = None
        else:
            self._journaled.pop(name, None)
        size = _OBJECT_BYTES + len(name)
        if deployed is not None:
            return size + deployed.size_bytes + (yield from deployed.timers.weighing())
        if isinstance(machine, ActorStore):
            return machine.size_bytes
        if isinstance(machine, Standard):
            return size + (yield from machine.weighing())
        return 0 if machine is None else size

    def take_uncertain(self) -> DeployedObject | None:
        """The next object whose size only a new checkpoint can tell, or None. They take turns."""
        while self._journaled:
            name = next(iter(self._journaled))
            del self._journaled[name]
            self._changed[name] = None
            deployed = self._objects.find_deployed(name)
            if deployed is not None and deployed.checkpoints.journal:
                return deployed
        return None

    def verdict(self) -> bytes | None:
        """The body of the entry that says whether the island is full; None if the log says so."""
        limit, is_full = self._objects.messages.quota
        if limit is None or self.total is None or (self.total >= limit) == is_full:
            return None
        return encode_full(limit, not is_full)


def _largest(sizes: list[tuple[str, int]]) -> list[tuple[str, int]]:
    return nlargest(MAX_LISTED, sizes, key=itemgetter(1))
