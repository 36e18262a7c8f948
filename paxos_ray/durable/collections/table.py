"""The part of one collection that is in memory, and the changes of the present turn.

Between turns, items are kept only as pickles. So a turn has to compare only those that it has
unpickled, and an item behaves the same whether or not its actor was loaded anew.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from paxos_ray.durable.collections.ranges import Ranges
from paxos_ray.machines.actors.schema.item_rows import (
    END,
    ITEM_BYTES,
    ItemsPage,
    KeyRange,
    PageRequest,
    StoredItem,
    size_of,
)
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.machines.values.scalar_types import ATOMS

FIRST_PAGE_BYTES: Final = 16 << 10
MAX_PAGE_BYTES: Final = 1 << 20
"""A page that continues the last one has twice its size, up to this."""

_UNSTORED: Final = 0, b""  # in place of the `StoredItem` of a key that this turn has added


class ItemSource(Protocol):
    """What a table needs from its actor: see `ActorCollections`."""

    cache_bytes: int

    def read(self, request: PageRequest) -> ItemsPage:
        """A page as it was before this turn."""

    def load(self, item: StoredItem, table: ItemTable) -> Any:
        """The value of an item."""

    def check_open(self, table: ItemTable) -> None:
        """Raise `NoContext` unless the table can be used now."""


class ItemChanges(NamedTuple):
    """The changes of one turn to one collection: see `ItemsRow`. The state before the turn refers
    to no key from `unused_from` on. `growth` is an estimate, in bytes."""

    collection: int
    removed: tuple[KeyRange, ...]
    keys: tuple[str, ...] = ()
    items: tuple[bytes, ...] = ()
    unused_from: str = END
    growth: int = 0


class ItemTable:
    """Maps encoded keys to values. It gets a `source` and a `number` when an actor adopts it. Until
    it `is_stored`, all its items are in memory."""

    __slots__ = (
        *("_freed_bytes", "_known", "_last_page", "_removed", "_rows", "_rows_bytes"),
        *("has_outdated", "is_stored", "number", "source", "touched", "unused_from"),
    )

    def __init__(self, source: ItemSource | None = None, number: int = 0) -> None:
        self.source = source
        self.number = number
        self.is_stored = source is not None
        self.unused_from = ""
        """See `ItemChanges`."""
        self.has_outdated = False
        """Whether this turn has used an item whose class has had other fields."""
        self.touched: dict[str, Any] = {}
        """The values that this turn has set, or could have changed in place."""
        self._rows: Pages[str, Fields] = Pages()  # the `StoredItem` of each key known to exist
        self._known = Ranges()  # in these, no other keys exist
        self._removed = Ranges()  # by this turn
        self._rows_bytes = 0
        self._freed_bytes = 0  # an estimate for the items that this turn has removed
        # The last request, with the range that it got.
        self._last_page = PageRequest(number, END, END, reverse=False, limit_bytes=0)
        if source is None:
            self._known.add("", END)

    @property
    def size(self) -> int:
        """The table's approximate memory between turns."""
        return self._rows_bytes + ITEM_BYTES * len(self._known)

    def has_loaded(self, key: str) -> bool:
        """Whether this key exists, and is in memory."""
        return key in self._rows

    def exists(self, key: str) -> bool:
        """Whether this key exists."""
        if key in self._rows:
            return True
        if key not in self._known:
            self.read(key, END)
        return key in self._rows

    def first(self, start: str, end: str, reverse: bool = False) -> str | None:
        """The first key from `start` on and below `end`; in `reverse`, the last one."""
        while start < end:
            # Split off the near part of the range whose keys are all in memory, and search that.
            if reverse:
                known_start = max(start, self._known.start_below(end))
                known_end = end
                end = known_start
            else:
                known_start = start
                known_end = min(end, self._known.end_from(start))
                start = known_end
            for key, _ in self._rows.items(known_start, known_end, reverse):
                return key
            if start < end:
                self.read(start, end, reverse)
        return None

    def stored(self, key: str) -> StoredItem:
        """The item of a loaded key as it was before this turn. Its pickle is empty if it is new."""
        return StoredItem._make(self._rows[key])

    def get(self, key: str) -> Any:
        """The value of a loaded key. It is the same object until the turn ends."""
        if key in self.touched:
            return self.touched[key]
        assert self.source is not None
        fields = self._rows[key]
        value = self.source.load(StoredItem._make(fields), self)
        if key not in self._rows:  # reading the code of its class has trimmed the table
            self._put(key, fields)
        if type(value) not in ATOMS:  # the turn could change it in place
            self.touched[key] = value
        return value

    def set(self, key: str, value: Any) -> None:
        """Set the value of a key."""
        if key not in self._rows:
            self._put(key, _UNSTORED)
        self.touched[key] = value

    def remove(self, start: str, end: str, count: int) -> None:
        """Remove the keys from `start` on and below `end`, of which there are `count`."""
        removed = self._rows.cut(start, end)
        unloaded = count - len(removed)  # their sizes are not known
        self._freed_bytes += ITEM_BYTES * unloaded
        for key, fields in removed.items():
            self.touched.pop(key, None)
            self._rows_bytes -= _size(key, fields)
            if fields is not _UNSTORED:
                self._freed_bytes += _size(key, fields)
        if self.is_stored:
            self._removed.add(start, end)

    def read(self, start: str, end: str, reverse: bool = False, is_needed: bool = False) -> None:
        """Load the next page of a range. It is as large as possible if the whole range
        `is_needed`."""
        source = self.source
        last = self._last_page
        assert source is not None
        # Touched items stay in memory, so trimming pays only while they are less than half of all.
        if self.size > source.cache_bytes and 2 * len(self.touched) < len(self._rows):
            self.trim()
        goes_on = end == last.start if reverse else start == last.end
        if is_needed:
            limit = MAX_PAGE_BYTES
        elif goes_on:
            limit = 2 * last.limit_bytes
        else:
            limit = FIRST_PAGE_BYTES
        limit = min(max(limit, FIRST_PAGE_BYTES), MAX_PAGE_BYTES)
        page = source.read(PageRequest(self.number, start, end, reverse, limit))
        for key, item in zip(page.keys, page.items, strict=True):
            # The page is from before this turn, and must not undo the turn's changes.
            if key not in self._rows and key not in self._removed:
                self._put(key, tuple(item))
        self._known.add(page.start, page.end)
        self._last_page = PageRequest(self.number, page.start, page.end, reverse, limit)

    def trim(self) -> None:
        """Drop all items that can be read again."""
        rows = self._rows
        self._known = Ranges()
        self._rows = Pages()
        self._rows_bytes = 0
        for key in self.touched:
            self._put(key, rows[key])

    def changes(self, pack: Callable[[ItemTable], dict[str, bytes]]) -> ItemChanges | None:
        """The changes of this turn, if any. `pack` returns the pickles of the changed items."""
        packed = pack(self) if self.touched else {}
        limit = self.unused_from  # from here on, the stored state has no items to remove
        removed = tuple((start, min(end, limit)) for start, end in self._removed if start < limit)
        if not (packed or removed):
            return None
        keys = tuple(sorted(packed))
        items = tuple(map(packed.__getitem__, keys))
        growth = size_of(keys, items) - self._freed_bytes
        if self.is_stored:
            for key in keys:
                old = self._rows.get(key, _UNSTORED)
                if old is not _UNSTORED:
                    growth -= _size(key, old)
        return ItemChanges(self.number, removed, keys, items, limit, growth)

    def twin(self, source: ItemSource, number: int) -> ItemTable:
        """A table with the same values and `changes`, which reads from another source."""
        twin = ItemTable(source, number)
        twin.is_stored = self.is_stored
        twin.unused_from = self.unused_from
        twin.touched = self.touched.copy()
        for key in twin.touched:
            twin._put(key, self._rows[key])
        for start, end in self._removed:
            twin._removed.add(start, end)
        if not self.is_stored:
            twin._known.add("", END)
        return twin

    def settle(self, changes: ItemChanges | None, version: int) -> None:
        """The turn has succeeded with these changes."""
        if changes is not None:
            for key, packed in zip(changes.keys, changes.items, strict=True):
                self._put(key, (version, packed))
        self.touched = {}
        self._removed = Ranges()
        self._freed_bytes = 0
        self.is_stored = True
        self.has_outdated = False

    def _put(self, key: str, fields: Fields) -> None:
        if (old := self._rows.get(key)) is not None:
            self._rows_bytes -= _size(key, old)
        self._rows[key] = fields
        self._rows_bytes += _size(key, fields)


def _size(key: str, fields: Fields) -> int:
    _, packed = fields
    return ITEM_BYTES + len(key) + len(packed)
