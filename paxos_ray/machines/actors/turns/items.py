"""The items of the collections of durable actors, as a part of their store.

A collection has a number within its actor, and maps strings to pickles. Whether it is a list or a
dict, and how long, is written only in the actor's state.

A turn can add more items than fit into one commit. Its host then sends them ahead as *drafts*, to
keys that the stored state does not refer to. If the turn's own commit never follows, the next claim
of the slot removes them.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from paxos_ray.machines.actors.schema.item_rows import (
    END,
    EVERYTHING,
    ITEM_BYTES,
    ItemsPage,
    ItemsRow,
    PageRequest,
    StoredItem,
    after,
    packed_of,
    size_of,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.rows import named
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import PAGE, Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

_Name = tuple[str, int]
"""The key of an actor, and the number of one of its collections."""


class ActorItems:
    """The collections of all actors of a group."""

    __slots__ = ("_drafts", "_items", "_sizes", "size_bytes")

    def __init__(self) -> None:
        self._items: Pages[str, Fields] = Pages()  # `StoredItem` by `_prefix` and key
        self._sizes: Pages[_Name, Fields] = Pages()  # the bytes of each that has items
        self._drafts: dict[_Name, str] = {}  # the key from which on a collection has drafts
        self.size_bytes = 0

    @property
    def content_bytes(self) -> int:
        """The bytes of all items and their keys, without the memory of the rows."""
        return self.size_bytes - ITEM_BYTES * len(self._items)

    def apply(self, row: ItemsRow) -> None:
        """Change a collection."""
        name = (row.key, row.collection)
        items = self._items
        if not row.is_draft:  # the turn's own commit has come, so its drafts stay
            self._drafts.pop(name, None)
        elif row.keys:
            self._drafts.setdefault(name, row.keys[0])
        for start, end in row.removed:
            self._remove(name, start, end)
        keys = list(map(_prefix(name).__add__, row.keys))
        growth = size_of(keys, row.items)
        for key, packed in zip(keys, row.items, strict=True):
            if (old := items.get(key)) is not None:
                growth -= ITEM_BYTES + len(key) + len(packed_of(old))
            items[key] = row.version, packed
        self._resize(name, growth)

    def delete_actor(self, key: str) -> None:
        """Remove all collections of an actor."""
        if not self.size_bytes:
            return
        for collection in self.sizes(key):
            self._remove((key, collection), *EVERYTHING)
            self._drafts.pop((key, collection), None)

    def drop_drafts(self, slots: Container[int]) -> None:
        """Remove the drafts in these slots, which have a new epoch."""
        for name in list(self._drafts):
            key, _ = name
            if slot_of(key) in slots:
                first_draft = self._drafts.pop(name)
                self._remove(name, first_draft, END)

    def sizes(self, key: str) -> dict[int, int]:
        """The bytes of each collection of an actor that has any items. Negative numbers are left
        out: see `runs`."""
        bounds: Any = (key, 0), (after(key),)
        return {collection: size for (_, collection), (size,) in self._sizes.items(*bounds)}

    def size(self, key: str, collection: int) -> int:
        """The bytes of one collection."""
        (size,) = self._sizes.get((key, collection), (0,))
        return int(size)

    def page(self, actor: str, request: PageRequest, limit_bytes: int) -> ItemsPage:
        """The answer to a request, with at least one item if there is any."""
        prefix = _prefix((actor, request.collection))
        left = min(request.limit_bytes, limit_bytes)
        start = request.start
        end = request.end
        found: dict[str, Fields] = {}
        if not request.reverse:  # the gap before the page saves the host a read for each key in it
            earlier, _ = next(self._items.items(prefix, prefix + start, reverse=True), ("", None))
            start = after(earlier.removeprefix(prefix)) if earlier else ""
        for place, fields in self._items.items(prefix + start, prefix + end, request.reverse):
            key = place.removeprefix(prefix)
            left -= ITEM_BYTES + len(key) + len(packed_of(fields))
            if left < 0 and found:  # the page is full, so its range stops short of this key
                if request.reverse:
                    start = after(key)
                else:
                    end = key
                break
            found[key] = fields
        keys = sorted(found)
        return ItemsPage(start, end, keys, named(StoredItem, map(found.__getitem__, keys)))

    def _remove(self, name: _Name, start: str, end: str) -> None:
        prefix = _prefix(name)
        if end == after(start):  # the range is a single key
            old = self._items.pop(prefix + start, None)
            if old is not None:
                self._resize(name, -size_of([prefix + start], [packed_of(old)]))
            return
        removed = self._items.cut(prefix + start, prefix + end)
        is_large = len(removed) > PAGE
        # Only measuring takes time for each item, so the smaller part is measured.
        if is_large and len(removed) > self._items.count(prefix, prefix + END):
            (before,) = self._sizes[name]
            rest = self._items.cut(prefix, prefix + END)
            self._resize(name, _measure(rest) - before)
            self._items.paste(rest)
        else:
            self._resize(name, -_measure(removed))
        if is_large:
            release(removed)

    def _resize(self, name: _Name, growth: int) -> None:
        (before,) = self._sizes.get(name, (0,))
        self.size_bytes += growth
        if before + growth:
            self._sizes[name] = (before + growth,)
        elif before:
            del self._sizes[name]

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Without items there is none, as in earlier levels."""
        if not self.size_bytes:
            return {}
        return {
            "items": Frozen(self._items),
            "collections": Frozen(self._sizes),
            "drafts": self._drafts.copy(),
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "items" in snapshot:
            self._items = load_rows(snapshot["items"], len(StoredItem._fields))
            self._sizes = load_rows(snapshot["collections"], 1)
            self._drafts = dict(snapshot["drafts"])
            self.size_bytes = sum(size for _, (size,) in self._sizes.items())

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._items.let_go() or self._sizes.let_go()


def _prefix(name: _Name) -> str:
    """The length of the actor's key comes first, so that no prefix begins with another."""
    key, collection = name
    return f"{len(key)}{key}{collection}:"


def _measure(items: Pages[str, Fields]) -> int:
    return sum(size_of(keys, map(packed_of, values)) for keys, values in items.pages())
