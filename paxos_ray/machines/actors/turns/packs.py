"""Tracks the packs that contain items (since `Feature.PACKED_ITEMS`). Part of `ActorItems`.

A *pack* is an immutable large value with items that one turn wrote to one collection. The log and
the item table contain only a `Pointer` to each. The host *lends* the pack before it commits the
pointers, and that commit takes over the reference. See `durable.runtime.item_packer`.

A pack is freed along with its last item. Its digest is never used again, because each pack starts
with random bytes. Citizens can therefore delete it without the usual grace period.
"""

from collections.abc import Iterable, Iterator
from typing import Protocol

from paxos_ray.machines.actors.schema.item_rows import ItemsRow
from paxos_ray.machines.actors.schema.pack_rows import PackUse, Pointer
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

type _Name = tuple[str, int]  # an actor key and a collection number
type _PackName = tuple[str, int, str]  # the same, and a digest


class PackReferences(Protocol):
    """The island's references to packs. See `RunValues`."""

    def adopt_pack(self, digest: str) -> None:
        """Replace the loan of a pack with a lasting key."""

    def free_pack(self, digest: str) -> None:
        """Drop the key of an adopted pack."""


class ActorPacks:
    """The packs of all actors of a group."""

    __slots__ = ("_keys", "_sparse", "_uses", "values")

    def __init__(self, tables: Tables) -> None:
        self._uses = tables.packs
        self._sparse = tables.sparse_packs
        self._keys = tables.pack_keys
        self.values: PackReferences = None  # type: ignore[assignment]
        """Set when the store is connected."""

    def adopt(self, row: ItemsRow) -> None:
        """Take over the lent pack that a row's pointers refer to."""
        pointers = list(map(Pointer.decode, row.items))
        name = row.key, row.collection, pointers[0].digest
        self._uses.put(name, (pointers[0].pack_size, sum(each.length for each in pointers)))
        self._keys.put(name, (row.keys,))
        self.values.adopt_pack(pointers[0].digest)

    def release(self, collection: _Name, pointers: Iterable[bytes]) -> None:
        """Account for items that were replaced or removed, and free the packs that become empty."""
        released: dict[str, int] = {}
        for pointer in map(Pointer.decode, pointers):
            released[pointer.digest] = released.get(pointer.digest, 0) + pointer.length
        for digest, length in released.items():
            name = *collection, digest
            use = self._uses[name]
            if use.live > length:
                self._uses.put(name, (use.size, use.live - length))
            else:
                self._free(name)

    def free_all(self, *prefix: str | int) -> None:
        """Free the packs of an actor key and collection number, or those of the whole group."""
        for name, _ in list(self._uses.items(*span(*prefix))):
            self._free(name)

    def has_any(self, collection: _Name) -> bool:
        """Return whether a collection has packed items."""
        return any(self._uses.items(*span(*collection)))

    def live_bytes(self, collection: _Name) -> int:
        """Return the size of a collection's packed items."""
        return sum(use.live for _, use in self._uses.items(*span(*collection)))

    def sparse(self, key: str) -> Iterator[tuple[_PackName, PackUse]]:
        """Iterate over an actor's *sparse* packs, of which more than half is garbage."""
        return ((name, self._uses[name]) for name, _ in self._sparse.items(*span(key)))

    def keys_in(self, name: _PackName) -> tuple[str, ...]:
        """Return the keys that a pack was written with. Some may have other values by now."""
        return self._keys[name].keys

    def _free(self, name: _PackName) -> None:
        self._uses.pop(name)
        self._keys.pop(name)
        self.values.free_pack(name[-1])
