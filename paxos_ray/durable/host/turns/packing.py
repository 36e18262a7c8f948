"""Decides which of a turn's item changes bypass the log, and lays them out in packs.

This module does no I/O. `runtime.item_packer` and the simulator store the packs. See
`machines.actors.turns.items` for the store's side.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress
from typing import NamedTuple
from zlib import crc32

from paxos_ray.durable.collections.table import ItemChanges, Ranges
from paxos_ray.machines.actors.schema.item_rows import (
    ITEM_BYTES,
    PACK_HEADER,
    POINTER_BYTES,
    Pointer,
    StoredItem,
    Survivors,
    size_of,
)


class PackSizes(NamedTuple):
    """The sizes that control packing, in bytes.

    Attributes:
        turn: A turn's items are packed only if their total size exceeds this.
        item: Smaller items stay in the log, because a pointer would save little.
        least: A collection's items stay in the log unless they fill a pack of this size.
        most: A pack ends once it reaches this size.
    """

    turn: int = 4 << 20
    item: int = 4 << 10
    least: int = 256 << 10
    most: int = 64 << 20


SIZES = PackSizes()


class Pack(NamedTuple):
    """The `pointers` to the items in a stored pack. `is_draft` is as in `ItemsRow`."""

    collection: int
    is_draft: bool
    keys: tuple[str, ...]
    pointers: tuple[bytes, ...]


type StorePack = Callable[[list[bytes]], str]
"""Stores a header and items as a pack, and returns its digest."""


class Packer:
    """Builds packs. `new_nonce` returns `NONCE_BYTES` bytes that no other pack starts with."""

    def __init__(self, sizes: PackSizes, new_nonce: Callable[[], bytes], store: StorePack) -> None:
        self._sizes = sizes
        self._new_nonce = new_nonce
        self._store = store

    def pack(self, changes: Sequence[ItemChanges], version: int) -> list[ItemChanges | Pack]:
        """Store a turn's large items, and return the changes to commit instead, in order."""
        rows: list[ItemChanges | Pack] = []
        for each, is_packed in zip(changes, _choose(changes, self._sizes), strict=True):
            keys = tuple(compress(each.keys, is_packed))
            items = [StoredItem(version, item) for item in compress(each.items, is_packed)]
            draft = bisect_left(keys, each.unused_from)
            rows.append(_without(each, is_packed))
            rows += self._packs(each.collection, False, keys[:draft], items[:draft])
            rows += self._packs(each.collection, True, keys[draft:], items[draft:])
        return rows

    def move(self, collection: int, items: dict[str, StoredItem]) -> list[Pack]:
        """Store the survivors of sparse packs again. Commit them before the turn's own changes."""
        keys = tuple(sorted(items))
        return list(self._packs(collection, False, keys, [items[key] for key in keys]))

    def _packs(
        self, collection: int, is_draft: bool, keys: tuple[str, ...], items: list[StoredItem]
    ) -> Iterator[Pack]:
        start = size = 0
        for end, item in enumerate(items, 1):
            size += len(item.packed)
            if size >= self._sizes.most or end == len(items):
                yield Pack(collection, is_draft, keys[start:end], self._write(items[start:end]))
                start, size = end, 0

    def _write(self, items: list[StoredItem]) -> tuple[bytes, ...]:
        parts = [PACK_HEADER + self._new_nonce(), *(item.packed for item in items)]
        digest = self._store(parts)
        size = sum(map(len, parts))
        offset = len(parts[0])
        pointers = []
        for version, item in items:
            pointers.append(Pointer(digest, size, offset, len(item), crc32(item), version).encode())
            offset += len(item)
        return tuple(pointers)


def is_large(changes: Iterable[ItemChanges], sizes: PackSizes) -> bool:
    """Return whether a turn's changes are large enough to bypass the log."""
    size = 0
    for each in changes:
        size += sum(map(len, each.items))
    return size > sizes.turn


def bytes_in_place(changes: Iterable[ItemChanges]) -> int:
    """Return the size of the changes that cannot be sent ahead as drafts."""
    size = 0
    for each in changes:
        count = bisect_left(each.keys, each.unused_from)
        size += size_of(each.keys[:count], each.items[:count])
        size += sum(ITEM_BYTES + len(start) for start, _ in each.removed)
    return size


def logged_bytes(changes: Sequence[ItemChanges]) -> int:
    """Return the size of the changes that must go in the turn's own commit if items are packed."""
    size = bytes_in_place(changes)
    for each, is_packed in zip(changes, _choose(changes, SIZES), strict=True):
        count = bisect_left(each.keys, each.unused_from)
        size -= sum(len(item) - POINTER_BYTES for item in compress(each.items[:count], is_packed))
    return size


def to_move(
    survivors: Iterable[Survivors], changes: Sequence[ItemChanges]
) -> dict[int, dict[str, bytes]]:
    """Return the pointers that outlive a turn's changes, by collection and key."""
    pointers: dict[int, dict[str, bytes]] = {}
    for each in survivors:
        pointers.setdefault(each.collection, {}).update(zip(each.keys, each.pointers, strict=True))
    for changed in changes:
        if found := pointers.get(changed.collection):
            removed = Ranges()
            for start, end in changed.removed:
                removed.add(start, end)
            for key in (*changed.keys, *(key for key in found if key in removed)):
                found.pop(key, None)
    return {collection: found for collection, found in pointers.items() if found}


def _choose(changes: Sequence[ItemChanges], sizes: PackSizes) -> Iterator[Sequence[bool]]:
    """Yield, for each collection, whether each of its items is packed, or () if none is."""
    is_large_turn = is_large(changes, sizes)
    for each in changes:
        is_packed = [len(item) >= sizes.item for item in each.items] if is_large_turn else []
        yield is_packed if sum(map(len, compress(each.items, is_packed))) >= sizes.least else ()


def _without(changes: ItemChanges, is_packed: Sequence[bool]) -> ItemChanges:
    if not is_packed:
        return changes
    stays = [not each for each in is_packed]
    keys = tuple(compress(changes.keys, stays))
    return changes._replace(keys=keys, items=tuple(compress(changes.items, stays)))
