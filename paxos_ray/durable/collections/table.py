"""The in-memory part of one collection, and the current turn's changes to it.

Between turns, items are kept only as pickles. A turn therefore has to compare only the items it
unpickled, and an item behaves the same whether or not its actor was reloaded.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import batched
from typing import Any, Final, NamedTuple, Protocol, Self

from paxos_ray.machines.actors.schema.item_rows import (
    END,
    ITEM_BYTES,
    ItemsPage,
    KeyRange,
    PageRequest,
    StoredItem,
    after,
    size_of,
)
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.machines.values.scalar_types import ATOMS

KEY_PAGE_BYTES: Final = 2 << 10
"""The page size for a turn's first random key. It doubles with each, up to `FIRST_PAGE_BYTES`."""

FIRST_PAGE_BYTES: Final = 16 << 10
MAX_PAGE_BYTES: Final = 1 << 20
"""The page size doubles with each sequential read, up to this limit."""

KEYS_PER_READ: Final = 1_000

_UNSTORED: Final = 0, b""  # placeholder `StoredItem` for a key added in this turn

_ONE_ITEM = 1  # a `limit_bytes`: every page has at least one item


class KeysRequest(PageRequest):
    """A request for scattered items of a collection.

    It is a `PageRequest` for the range that spans its keys, whose page may leave out the other
    items. Code that passes requests on, or lays changes over their pages, therefore needs no
    special case, and a reader that returns an ordinary page of the range is only slower. The store
    never sees the keys.

    Requests those of the sorted `keys` that are in the range [`start`, `end`).
    """

    keys: tuple[str, ...]

    @classmethod
    def of(cls, collection: int, keys: Sequence[str]) -> Self:
        """Return the request for these sorted keys."""
        request = cls(collection, keys[0], after(keys[-1]), False, _ONE_ITEM)
        request.keys = tuple(keys)
        return request

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeysRequest) and (*self, self.keys) == (*other, other.keys)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((*self, self.keys))

    def _replace(self, /, **fields: Any) -> Self:
        changed = super()._replace(**fields)
        changed.keys = self.keys
        return changed

    def split(self) -> list[PageRequest]:
        """Return an ordinary request for each key."""
        keys = (key for key in self.keys if self.start <= key < self.end)
        return [PageRequest(self.collection, key, after(key), False, _ONE_ITEM) for key in keys]

    def join(self, pages: Sequence[ItemsPage]) -> ItemsPage:
        """Combine the pages for the requests from `split`."""
        keys = [key for page in pages for key in page.keys]
        items = [item for page in pages for item in page.items]
        return ItemsPage(self.start, self.end, keys, items)


class Ranges:
    """A sorted set of key ranges. Overlapping or adjacent ranges are merged."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[str] = []  # starts at even indices, ends at odd ones

    def __len__(self) -> int:
        return len(self._bounds) // 2

    def __iter__(self) -> Iterator[KeyRange]:
        return zip(self._bounds[::2], self._bounds[1::2], strict=True)

    def __contains__(self, key: str) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def add(self, start: str, end: str) -> None:
        """Add the half-open range from `start` to `end`."""
        if start >= end:
            return
        low = bisect_left(self._bounds, start)
        high = bisect_right(self._bounds, end)
        # An odd index means the new bound is in or next to a range, so keep that range's bound.
        new_bounds = []
        if low % 2 == 0:
            new_bounds.append(start)
        if high % 2 == 0:
            new_bounds.append(end)
        self._bounds[low:high] = new_bounds

    def end_from(self, start: str) -> str:
        """Return how far the ranges extend upward from `start` without a gap."""
        index = bisect_right(self._bounds, start)
        return self._bounds[index] if index % 2 else start

    def start_below(self, end: str) -> str:
        """Return how far the ranges extend downward from `end` without a gap."""
        index = bisect_left(self._bounds, end)
        return self._bounds[index - 1] if index % 2 else end


class Expected(Enum):
    """How many of a range's items a turn is expected to use."""

    ONE = auto()
    SOME = auto()
    ALL = auto()


class ItemSource(Protocol):
    """The interface that a table needs from its actor. See `ActorCollections`."""

    cache_bytes: int

    def read(self, request: PageRequest) -> ItemsPage:
        """Read a page as it was before this turn."""

    def load(self, item: StoredItem, table: ItemTable) -> Any:
        """Deserialize an item."""

    def check_open(self, table: ItemTable) -> None:
        """Raise `NoContext` unless the table can be used now."""


class ItemChanges(NamedTuple):
    """One turn's changes to one collection. See `ItemsRow`.

    The state before the turn refers to no key at or above `unused_from`. `growth` is an estimate,
    in bytes.
    """

    collection: int
    removed: tuple[KeyRange, ...]
    keys: tuple[str, ...] = ()
    items: tuple[bytes, ...] = ()
    unused_from: str = END
    growth: int = 0


class ItemTable:
    """Maps encoded keys to values.

    `source` and `number` are set when an actor adopts the table. Until `is_stored` is true, all
    items are in memory.
    """

    __slots__ = (
        *("_freed_bytes", "_key_page_bytes", "_known", "_last_page", "_removed", "_rows"),
        *("_rows_bytes", "checks", "has_outdated", "is_stored", "number", "source", "touched"),
        "unused_from",
    )

    def __init__(self, source: ItemSource | None = None, number: int = 0) -> None:
        self.source = source
        self.number = number
        self.is_stored = source is not None
        self.unused_from = ""
        """See `ItemChanges`."""
        self.has_outdated = False
        """Whether this turn used an item that was stored when its class had different fields."""
        self.checks: dict[object, Callable[[Any, int], None]] = {}
        """The functions that check each loaded value, given the generation that wrote it."""
        self.touched: dict[str, Any] = {}
        """The values that this turn set or may have changed in place."""
        self._rows: Pages[str, Fields] = Pages()  # the `StoredItem` of each key known to exist
        self._known = Ranges()  # ranges whose keys are all in `_rows`
        self._removed = Ranges()  # ranges removed by this turn
        self._rows_bytes = 0
        self._freed_bytes = 0  # estimated size of the items removed by this turn
        self._key_page_bytes = KEY_PAGE_BYTES
        # The last request, with the range that was actually returned.
        self._last_page = PageRequest(number, END, END, reverse=False, limit_bytes=0)
        if source is None:
            self._known.add("", END)

    @property
    def size(self) -> int:
        """The table's approximate memory usage between turns."""
        return self._rows_bytes + ITEM_BYTES * len(self._known)

    def has_loaded(self, key: str) -> bool:
        """Return whether the key exists and is in memory."""
        return key in self._rows

    def exists(self, key: str) -> bool:
        """Return whether the key exists."""
        if key in self._rows:
            return True
        if key not in self._known:
            self.read(key, END, expected=Expected.ONE)
        return key in self._rows

    def first(self, start: str, end: str, reverse: bool = False) -> str | None:
        """Return the first key in [`start`, `end`), or the last one if `reverse` is true."""
        while start < end:
            # Split off and search the leading part of the range that is fully in memory.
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
        """Return a loaded key's item as it was before this turn. A new item's pickle is empty."""
        return StoredItem._make(self._rows[key])

    def get(self, key: str) -> Any:
        """Return a loaded key's value, which remains the same object until the turn ends."""
        if key in self.touched:
            return self.touched[key]
        assert self.source is not None
        fields = self._rows[key]
        value = self.source.load(StoredItem._make(fields), self)
        if key not in self._rows:  # loading the item's class trimmed the table
            self._put(key, fields)
        if type(value) not in ATOMS:  # the turn could change it in place
            self.touched[key] = value
        return value

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return the values of those keys that exist, reading the missing ones together."""
        values = {}
        for batch in batched(keys, KEYS_PER_READ, strict=False):
            self._read_keys(batch)
            # Loading an item's class can trim the table, in which case `exists` reads again.
            values.update({key: self.get(key) for key in batch if self.exists(key)})
        return values

    def set(self, key: str, value: Any) -> None:
        """Set the value of a key."""
        if key not in self._rows:
            self._put(key, _UNSTORED)
        self.touched[key] = value

    def remove(self, start: str, end: str, count: int) -> None:
        """Remove the `count` keys in [`start`, `end`)."""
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

    def read(
        self, start: str, end: str, reverse: bool = False, expected: Expected = Expected.SOME
    ) -> None:
        """Load the next page of a range."""
        last = self._last_page
        self._trim_if_full()
        goes_on = end == last.start if reverse else start == last.end
        if expected is Expected.ALL:
            limit = MAX_PAGE_BYTES
        elif goes_on:
            limit = min(max(2 * last.limit_bytes, FIRST_PAGE_BYTES), MAX_PAGE_BYTES)
        elif expected is Expected.ONE:
            limit = self._key_page_bytes
            self._key_page_bytes = min(2 * limit, FIRST_PAGE_BYTES)
        else:
            limit = FIRST_PAGE_BYTES
        page = self._load_page(PageRequest(self.number, start, end, reverse, limit))
        self._known.add(page.start, page.end)
        self._last_page = PageRequest(self.number, page.start, page.end, reverse, limit)

    def _read_keys(self, keys: tuple[str, ...]) -> None:
        """Find out which of these keys exist, and load them."""
        if not (missing := self._unknown(keys)):
            return
        if self._trim_if_full():
            missing = self._unknown(keys)
        while missing:
            page = self._load_page(KeysRequest.of(self.number, missing))
            answered = bisect_left(missing, page.end)
            for key in missing[:answered]:
                if key not in self._rows:
                    self._known.add(key, after(key))
            del missing[:answered]

    def _unknown(self, keys: Iterable[str]) -> list[str]:
        return sorted({key for key in keys if key not in self._rows and key not in self._known})

    def _load_page(self, request: PageRequest) -> ItemsPage:
        assert self.source is not None
        page = self.source.read(request)
        for key, item in zip(page.keys, page.items, strict=True):
            # The page predates this turn and must not undo the turn's changes.
            if key not in self._rows and key not in self._removed:
                self._put(key, tuple(item))
        return page

    def _trim_if_full(self) -> bool:
        """Trim a table that has outgrown the cache, and return whether it was trimmed."""
        assert self.source is not None
        # Touched items stay in memory, so trimming pays off only if fewer than half are touched.
        is_full = self.size > self.source.cache_bytes and 2 * len(self.touched) < len(self._rows)
        if is_full:
            self.trim()
        return is_full

    def trim(self) -> None:
        """Drop all items that can be read again."""
        rows = self._rows
        self._known = Ranges()
        self._rows = Pages()
        self._rows_bytes = 0
        for key in self.touched:
            self._put(key, rows[key])

    def changes(self, pack: Callable[[ItemTable], dict[str, bytes]]) -> ItemChanges | None:
        """Return this turn's changes, if any. `pack` pickles the changed items."""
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
        """Return a table with the same values and `changes` that reads from another source."""
        twin = ItemTable(source, number)
        twin.checks = self.checks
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
        """Apply the changes of a successful turn."""
        if changes is not None:
            for key, packed in zip(changes.keys, changes.items, strict=True):
                self._put(key, (version, packed))
        self.touched = {}
        self._removed = Ranges()
        self._freed_bytes = 0
        self._key_page_bytes = KEY_PAGE_BYTES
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
