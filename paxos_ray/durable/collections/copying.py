"""Takes a snapshot of a run's collections without modifying them.

Storing a state assigns numbers to its new collections and finalizes the turn's changes. A live
query must do neither, so it works on a copy of each table.
"""

# ruff: noqa: SLF001 - collections hide these members from users

from collections.abc import Callable
from functools import partial
from typing import Any

from paxos_ray.durable.collections.base import DurableCollection, Reference
from paxos_ray.durable.collections.owner import ActorCollections, stored_collection
from paxos_ray.durable.collections.table import ItemChanges, ItemTable
from paxos_ray.machines.actors.schema.item_rows import EVERYTHING, ItemsPage, PageRequest
from paxos_ray.machines.errors import NoContext


class CollectionCopier:
    """Copies the collections of `owner`. `read` returns a page without their pending changes."""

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
