"""Measures the size of a replica's objects for the status and the `quota`."""

from collections.abc import Generator
from heapq import nlargest
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.operations import encode_full
from paxos_ray.machines.paging.weighing import Weighing
from paxos_ray.machines.replica.registry import ObjectRegistry
from paxos_ray.machines.standard.base import Standard

if TYPE_CHECKING:
    from paxos_ray.machines.classes.deployed_object import DeployedObject

MAX_LISTED: Final = 100
"""The number of objects whose sizes are reported."""

KEYS: Final = "(idempotency keys)"
MESSAGES: Final = "(messages to objects)"
REPLIES: Final = "(large results)"
"""These parts of the state are listed like objects."""

_OBJECT_BYTES: Final = 500  # the size of an empty object
_RANKED_PER_STEP: Final = 5_000


class StateMeter:
    """Measures a registry's objects. Each round examines only the ones that changed."""

    def __init__(self, objects: ObjectRegistry) -> None:
        self._objects = objects
        self._changed = objects.changed = objects.names()
        self._sizes: dict[str, int] = {}
        self._sum = 0
        self._ranked: list[tuple[str, int]] = []
        self._journaled: dict[str, None] = {}
        self.total: int | None = None
        """The state size in bytes as of the last round, or None until the first finishes."""
        self.growth = 0
        """The number of bytes that the last round added to `total`."""
        self.largest: dict[str, int] = {}
        """The sizes of the `MAX_LISTED` largest objects in bytes, in descending order."""

    def close(self) -> None:
        """Stop tracking changes."""
        self._objects.changed = None

    def measuring(self) -> Generator[None]:
        """Run one round in short steps. Entries may be applied between steps."""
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
        replies = self._objects.keys.large.size_bytes
        before, self.total = self.total, self._sum + keys + messages + replies
        self.growth = 0 if before is None else self.total - before
        listed = _largest([*self._ranked, (KEYS, keys), (MESSAGES, messages), (REPLIES, replies)])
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
        """Return the next object, round-robin, that needs a checkpoint to be measured, or None."""
        while self._journaled:
            name = next(iter(self._journaled))
            del self._journaled[name]
            self._changed[name] = None
            deployed = self._objects.find_deployed(name)
            if deployed is not None and deployed.checkpoints.journal:
                return deployed
        return None

    def verdict(self) -> bytes | None:
        """Return an entry body that records whether the island is full, or None if unchanged."""
        limit, is_full = self._objects.messages.quota
        if limit is None or self.total is None or (self.total >= limit) == is_full:
            return None
        return encode_full(limit, not is_full)


def _largest(sizes: list[tuple[str, int]]) -> list[tuple[str, int]]:
    return nlargest(MAX_LISTED, sizes, key=itemgetter(1))
