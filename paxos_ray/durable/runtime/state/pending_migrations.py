"""Caches migration results that queries cannot store (rule "one migrated copy")."""

import threading
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from hashlib import blake2b
from typing import Any, Final, NamedTuple, override

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.buffer_index import BUFFERS, split_index
from paxos_ray.durable.host.slots import Actor
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_pickling import state_digest
from paxos_ray.durable.states.state_splitting import Packed
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, ItemsPage, PageRequest

_COMPARISONS: Final = 20  # how many states a host migrates twice to compare the results
_ENTRY_BYTES: Final = 1_000


class TrialContext(ActorContext):
    """The context for trial migrations, whose timers and messages are discarded."""

    has_effects = False
    is_second = False

    @property
    @override
    def now(self) -> datetime:
        """The current time, which is later in a second trial even if the clock has not moved."""
        return super().now + timedelta(milliseconds=1 if self.is_second else 0)

    @override
    def _check_open(self) -> None:
        super()._check_open()
        self.has_effects = True


class Migrated(NamedTuple):
    """The result of a trial migration.

    Attributes:
        source: The stored state that was migrated, and its version.
        pages: Digests of the items that were read.
        outcome: The outcome of the migrations.
        have_effects: Whether the migrations affected items, timers or messages. If not, a turn only
            has to store the outcome's state.
        item_digest: A digest of the item values that were used, since equal values can have
            different pickles.
    """

    source: tuple[bytes, int]
    pages: dict[PageRequest, bytes]
    outcome: Outcome
    have_effects: bool
    item_digest: bytes

    @property
    def packed(self) -> Packed:
        """The pickle and buffers of the migrated actor."""
        _, pickled = split_index(self.outcome.state or b"")
        return pickled, self.outcome.buffers

    @property
    def collection_changes(self) -> list[ItemChanges]:
        """The changes to the actor's own collections, as opposed to its buffers."""
        return [each for each in self.outcome.items if each.collection != BUFFERS]

    @property
    def size(self) -> int:
        """The approximate memory use of the migrated actor, apart from its buffers."""
        stored, _ = self.source
        items = (item for each in self.collection_changes for item in (*each.keys, *each.items))
        item_bytes = sum(ITEM_BYTES + len(item) for item in items)
        state_bytes = len(stored) + len(self.outcome.state or b"")
        return _ENTRY_BYTES * (1 + len(self.pages)) + state_bytes + item_bytes

    def differs_from(self, other: Migrated, code: ActorClass) -> bool:
        """Return whether two results are known to have different values."""
        if (
            self.collection_changes != other.collection_changes
            and self.item_digest != other.item_digest
        ):
            return True
        if self.packed != other.packed:
            with suppress(Exception):  # a warning must not fail a query
                return not code.is_same(self.packed, code.generation, other.packed)
        return False


def item_digest(outcome: Outcome, items: list[Any]) -> bytes:
    """Compute `Migrated.item_digest`, which is empty if the items cannot be compared."""
    with suppress(Exception):
        keys = [(each.removed, each.keys) for each in outcome.items if each.collection != BUFFERS]
        return state_digest((keys, items))
    return b""


def page_digest(page: ItemsPage) -> bytes:
    """Return a digest of a page's range and contents."""
    digest = blake2b(ascii((page.start, page.end, page.keys)).encode())
    for version, packed in page.items:
        digest.update(b"%d %d %b" % (version, len(packed), packed))
    return digest.digest()


class PendingMigrations:
    """A thread-safe LRU cache of migration results, limited to `most_bytes`."""

    def __init__(self, most_bytes: int) -> None:
        self._free_bytes = self._most_bytes = most_bytes
        self._by_actor: OrderedDict[str, Migrated] = OrderedDict()
        self._lock = threading.Lock()
        self.comparisons_left = _COMPARISONS

    def find(self, actor: Actor, read: Callable[[PageRequest], ItemsPage]) -> Migrated | None:
        """Return the cached result for an actor, if it is still current.

        A run can change items without changing the state, so the pages are read again.
        """
        with self._lock:
            found = self._by_actor.get(actor.key)
            if found is None or found.source != (actor.state, actor.version):
                return None
            self._by_actor.move_to_end(actor.key)
        is_current = all(page_digest(read(each)) == found.pages[each] for each in found.pages)
        return found if is_current else None

    def add(self, key: str, new: Migrated) -> Migrated:
        """Cache and return a result. If a concurrent query won the race, return its result."""
        with self._lock:
            if (old := self._by_actor.get(key)) is not None:
                if (old.source, old.pages) == (new.source, new.pages):
                    return old
                self._free_bytes += self._charge(self._by_actor.pop(key))
            if new.size <= self._most_bytes:
                self._by_actor[key] = new
                self._free_bytes -= self._charge(new)
            while self._free_bytes < 0:
                _, oldest = self._by_actor.popitem(last=False)
                self._free_bytes += self._charge(oldest)
        return new

    def _charge(self, migrated: Migrated) -> int:
        """Return how much of the cache a result occupies. No buffers are too large to keep."""
        buffers = migrated.outcome.buffers
        buffer_bytes = 0 if buffers is None else min(buffers.size, self._most_bytes // 4)
        return min(migrated.size + buffer_bytes, self._most_bytes)
