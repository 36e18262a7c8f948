"""Tracks one actor's collections on a host.

Actor state contains only a `Reference` to each collection, wherever it appears among the
attributes. Pickling the state therefore finds all of the actor's current collections, and any
others are deleted.
"""

# ruff: noqa: SLF001 - collections hide these members from users

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any, Protocol

from paxos_ray.durable.collections.base import DurableCollection, Reference
from paxos_ray.durable.collections.table import ItemChanges, ItemTable
from paxos_ray.machines.actors.schema.item_rows import (
    EVERYTHING,
    ITEM_BYTES,
    ItemsPage,
    PageRequest,
    StoredItem,
)
from paxos_ray.machines.errors import NoContext
from paxos_ray.machines.user_code.changed_classes import FieldMatcher

current_collections: ContextVar[ActorCollections] = ContextVar("paxos_ray collections")
"""The collections of the actor whose turn is running."""

_COLLECTION_BYTES = 1_500  # memory used by an empty collection


class ItemCodec(Protocol):
    """Pickles items. See `states.item_pickling`."""

    version: int

    def load(
        self,
        item: StoredItem,
        table: ItemTable,
        migration: FieldMatcher | None,
        loaders: dict[object, Any],
    ) -> Any:
        """Deserialize an item. The codec may keep `loaders` for the turn's other items."""

    def pack_changed(self, table: ItemTable, is_query: bool) -> dict[str, bytes]:
        """Pickle the touched items and return the ones that changed, by key."""


class ActorCollections:
    """One actor's collections, which cache up to `cache_bytes` of items in memory.

    To store them, enter this object as a context manager, pickle the state using `refer`, and call
    `changes` and `settle` before leaving the `with` block.
    """

    __slots__ = (
        *("_codec", "_found", "_last_number", "_loaders", "_stored"),
        *("cache_bytes", "known", "migration", "reader", "size"),
    )

    def __init__(self, codec: ItemCodec, cache_bytes: int) -> None:
        self._codec = codec
        self.cache_bytes = cache_bytes
        self.reader: Callable[[PageRequest], ItemsPage] | None = None
        """Reads pages while a turn runs."""
        self.migration: FieldMatcher | None = None
        """The state's loader. Set only while migrations run."""
        self.size = 0
        """The collections' approximate memory usage after the last turn."""
        self.known: dict[int, DurableCollection] = {}
        """The actor's collections by number. `_stored` and `_found` use the same keys."""
        self._stored: dict[int, int] = {}  # estimated bytes per collection in the last state
        self._found: dict[int, Reference] = {}  # the new state's collections, all locked
        self._last_number = 0
        self._loaders: dict[object, Any] = {}  # see `ItemCodec.load`

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        while self._found:
            number, _reference = self._found.popitem()
            self.known[number]._lock.release()

    # -- `ItemSource` interface, used by item tables --------------------------------------------

    def read(self, request: PageRequest) -> ItemsPage:
        """See `ItemSource.read`."""
        if (reader := self.reader) is None:
            raise _outside_a_turn()
        return reader(request)

    def load(self, item: StoredItem, table: ItemTable) -> Any:
        """See `ItemSource.load`."""
        return self._codec.load(item, table, self.migration, self._loaders)

    def check_open(self, table: ItemTable) -> None:
        """See `ItemSource.check_open`."""
        # A thread started by a turn may have no context. If so, assume it belongs to this actor.
        if self.reader is None or current_collections.get(self) is not self:
            raise _outside_a_turn()
        if table.number not in self.known:
            raise NoContext(
                "this collection was deleted because it is no longer part of its actor's state"
            )

    # -- loading and storing ------------------------------------------------------------------

    def resolve(self, reference: Reference) -> DurableCollection:
        """Return the referenced collection. State copies made for checks share the same one."""
        number = reference.number
        if number not in self.known:
            from paxos_ray.durable.collections.dict import DurableDict
            from paxos_ray.durable.collections.list import DurableList

            made: DurableCollection = DurableList() if reference.kind == "list" else DurableDict()
            made._table = ItemTable(self, number)
            made._first = reference.first
            made._length = reference.length
            self._note_stored(made)
            self._last_number = max(self._last_number, number)
        return self.known[number]

    def refer(self, collection: DurableCollection) -> Reference:
        """Return the reference that represents a collection in the new state.

        The collection stays locked until the `with` block ends, so that threads the method left
        running cannot change it. Raises `NoContext`.
        """
        with collection._lock:
            table = collection._table
            if table.source is None:  # adopt a new or cleared collection
                self._last_number += 1
                table.source = self
                table.number = self._last_number
                self.known[table.number] = collection
            table.source.check_open(table)
            if table.number not in self._found:
                collection._lock.acquire()  # `__exit__` releases it
                self._found[table.number] = collection._reference
            return self._found[table.number]

    def changes(self, is_query: bool = False) -> list[ItemChanges]:
        """Return this turn's changes. Raises `CannotSnapshot` or `TooLarge`."""
        pack = partial(self._codec.pack_changed, is_query=is_query)
        # Delete the collections that are no longer in the state.
        changes = [
            ItemChanges(number, (EVERYTHING,), growth=-size)
            for number, size in self._stored.items()
            if number not in self._found
        ]
        for collection in self._collections():
            changed = collection._table.changes(pack)
            if changed is not None:
                changes.append(changed)
        return changes

    @property
    def are_as_stored(self) -> bool:
        """Whether the new state has the same collections as the last one."""
        return self._found.keys() == self._stored.keys()

    @property
    def have_outdated_items(self) -> bool:
        """Whether this turn used an item that was stored when its class had different fields."""
        return any(each._table.has_outdated for each in self._collections())

    def touched(self) -> list[Any]:
        """Return the items that this turn used."""
        return [item for each in self._collections() for item in each._table.touched.values()]

    def close(self) -> None:
        """Free the items when the actor is unloaded, without waiting for garbage collection."""
        self.known = {}
        self._loaders = {}

    def keeps(self, changes: ItemChanges) -> bool:
        """Return whether the changed collection is in both the previous and the new state."""
        return changes.collection in self._stored and changes.collection in self._found

    def rewrite(self, number: int) -> None:
        """Arrange for all of a collection's items to be rewritten under a new number."""
        collection = self.known[number]
        items = collection.copy()
        collection._table = ItemTable()
        collection._first = 0
        collection._length = 0
        collection._fill(items)

    def settle(self, changes: list[ItemChanges]) -> None:
        """Apply the changes of a successful turn."""
        self.reader = None  # a page from before this turn would be stale
        self._loaders = {}
        by_number = {each.collection: each for each in changes}
        collections = list(self._collections())
        self.known = {}
        self._stored = {}
        for collection in collections:
            table = collection._table
            table.settle(by_number.get(table.number), self._codec.version)
            self._note_stored(collection)
        self.size = sum(each._table.size for each in collections)
        if self.size > self.cache_bytes:
            self.size = 0
            for collection in collections:
                collection._table.trim()
        self.size += _COLLECTION_BYTES * len(collections)

    def _collections(self) -> Iterator[DurableCollection]:
        """Iterate over the collections in the new state."""
        return map(self.known.__getitem__, self._found)

    def _note_stored(self, collection: DurableCollection) -> None:
        table = collection._table
        table.unused_from = collection._unused_from
        self.known[table.number] = collection
        self._stored[table.number] = max(table.size, ITEM_BYTES * len(collection))


def stored_collection(kind: str, number: int, first: int, length: int) -> DurableCollection:
    """Resolve a `Reference`. Stored states refer to this function by name."""
    return current_collections.get().resolve(Reference(kind, number, first, length))


def reduce_in_state(collection: DurableCollection) -> tuple[Any, ...]:
    """Reduce a collection for pickling in the state of the currently running actor."""
    return stored_collection, tuple(current_collections.get().refer(collection))


def touched_items(collection: DurableCollection) -> list[Any]:
    """See `ItemTable.touched`."""
    return list(collection._table.touched.values())


def item_checks(collection: DurableCollection) -> dict[object, Callable[[Any, int], None]]:
    """See `ItemTable.checks`."""
    return collection._table.checks


def _outside_a_turn() -> NoContext:
    return NoContext(
        "a DurableList or DurableDict can only be used in the turns of its own actor: use its "
        "copy() anywhere else"
    )


class CollectionCopier:
    """Takes a snapshot of a run's collections without modifying them.

    Storing a state assigns numbers to its new collections and finalizes the turn's changes. A live
    query must do neither, so it works on a copy of each table.

    Copies the collections of `owner`. `read` returns a page without their pending changes.
    """

    def __init__(self, owner: ActorCollections, read: Callable[[PageRequest], ItemsPage]) -> None:
        self._owner = owner
        self._source = ActorCollections(owner._codec, owner.cache_bytes)
        self._source.reader = read
        self._last_number = owner._last_number
        self._found: dict[ItemTable, tuple[Reference, ItemTable]] = {}

    def reduce(self, collection: DurableCollection) -> tuple[Any, ...]:
        """Reduce a collection for pickling in the copied state. Raises `NoContext`."""
        with collection._lock:
            table = collection._table
            if table not in self._found:
                reference = collection._reference
                if table.source is None:
                    self._last_number += 1
                    reference = reference._replace(number=self._last_number)
                elif table.source is not self._owner:
                    raise NoContext("it contains a collection that belongs to another actor")
                self._found[table] = reference, table.twin(self._source, reference.number)
        reference, _ = self._found[table]
        return stored_collection, tuple(reference)

    def changes(self) -> list[ItemChanges]:
        """Return the changes to the reduced collections. Raises `CannotSnapshot` or `TooLarge`."""
        pack = partial(self._owner._codec.pack_changed, is_query=True)
        found = []
        for _, twin in self._found.values():
            changes = twin.changes(pack) or ItemChanges(twin.number, ())
            found.append(changes if twin.is_stored else changes._replace(removed=(EVERYTHING,)))
        return found
