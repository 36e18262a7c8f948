"""A paged, sorted mapping for large state.

A page holds a few hundred sorted keys and their values. Bulk operations work on pages, so they are
either cheap or incremental:

* A copy shares all pages with the original, using copy-on-write.
* A range is removed by removing its pages.
* Pickling, computing digests and freeing memory proceed one page at a time.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import islice
from operator import attrgetter, itemgetter, lt
from typing import Any, Protocol

from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.weighing import Weighing, weighing

PAGE = 512
"""The maximum number of keys in one page."""

_MERGE_BELOW = PAGE // 4
_KEYS_PER_STEP = PAGE // 4
_ABSENT: Any = object()
_keys_of = attrgetter("keys")
_last_of = itemgetter(-1)


class Ordered(Protocol):
    """A type whose values can be compared with each other."""

    def __lt__(self, other: Any, /) -> bool: ...


class _Page[K: Ordered, V]:
    """A sorted run of keys and values. Only a mapping with the same `owner` may modify it."""

    __slots__ = ("keys", "owner", "sum", "values", "weight")

    def __init__(self, keys: list[K], values: list[V], owner: object) -> None:
        # `_freeze` converts these to tuples, and `_writable` converts them back to lists.
        self.keys: Any = keys
        self.values: Any = values
        self.owner = owner
        self.sum: int | None = None  # see `Pages.summing`
        self.weight: int | None = None  # see `Pages.weighing`


class Pages[K: Ordered, V]:
    """A sorted copy-on-write mapping. Keys must be comparable and immutable."""

    __slots__ = ("_last_hit", "_last_keys", "_owner", "_pages", "_size", "_sizes")

    def __init__(self, items: Iterable[tuple[K, V]] = ()) -> None:
        self._pages: list[_Page[K, V]] = []
        self._last_keys: list[Any] = []  # the last key of each page
        self._sizes = array("l")  # the number of keys in each page
        self._size = 0
        self._owner = object()
        # The page and index of the most recently found key, since a read is often followed by a
        # write. Readers check that the key is still there, so this never needs invalidating.
        self._last_hit = 0, 0
        for key, value in items:
            self[key] = value

    def __len__(self) -> int:
        return self._size

    def __contains__(self, key: K) -> bool:
        return self.get(key, _ABSENT) is not _ABSENT

    def __getitem__(self, key: K) -> V:
        value = self.get(key, _ABSENT)
        if value is _ABSENT:
            raise KeyError(key)
        return value  # type: ignore[no-any-return]

    def get(self, key: K, default: Any = None) -> Any:
        """Return the key's value, or `default`."""
        last_keys = self._last_keys
        page_index = bisect_left(last_keys, key)
        if page_index < len(last_keys):
            page = self._pages[page_index]
            keys = page.keys
            offset = bisect_left(keys, key)
            if keys[offset] == key:
                self._last_hit = page_index, offset
                return page.values[offset]
        return default

    def swap(self, key: K, value: V) -> Any:
        """Set the key's value and return its previous value, or None."""
        page_index, offset = self._last_hit
        if page_index < len(self._pages):
            page = self._pages[page_index]
            if offset < len(page.keys) and page.keys[offset] == key:
                if page.owner is not self._owner:
                    page = self._writable(page_index)
                former = page.values[offset]
                page.values[offset] = value
                page.sum = None
                return former
        last_keys = self._last_keys
        page_index = bisect_left(last_keys, key)
        if page_index == len(last_keys):
            self._append(key, value)
            return None
        page = self._pages[page_index]
        if page.owner is not self._owner:
            page = self._writable(page_index)
        page.sum = None
        offset = bisect_left(page.keys, key)
        if page.keys[offset] == key:
            former = page.values[offset]
            page.values[offset] = value
            return former
        page.keys.insert(offset, key)
        page.values.insert(offset, value)
        self._sizes[page_index] += 1
        self._size += 1
        if len(page.keys) > PAGE:
            self._split(page_index, PAGE // 2)
        return None

    __setitem__ = add = swap

    def pop(self, key: K, default: Any = _ABSENT) -> Any:
        """Remove the key and return its value.

        If the key is missing, returns `default`, or raises `KeyError` if no default was given.
        """
        if not self._size and default is not _ABSENT:  # common for an unused feature's indexes
            return default
        page_index, offset = self._last_hit
        if not self._is_at(page_index, offset, key):
            page_index, offset = self._locate(key)
            if not self._is_at(page_index, offset, key):
                if default is _ABSENT:
                    raise KeyError(key)
                return default
        page = self._writable(page_index)
        del page.keys[offset]
        value = page.values.pop(offset)
        self._size -= 1
        if not page.keys:
            self._replace_pages(page_index, page_index + 1, [])
            return value
        self._sizes[page_index] -= 1
        self._last_keys[page_index] = page.keys[-1]
        if len(page.keys) < min(_MERGE_BELOW, self._size):  # otherwise it has no neighbor
            self._merge(page_index)
        return value

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def first(self) -> tuple[K, V]:
        """Return the first key and its value, or raise `IndexError` if empty."""
        page = self._pages[0]
        self._last_hit = 0, 0  # it is often removed next
        return page.keys[0], page.values[0]

    def __iter__(self) -> Iterator[K]:
        for page in self._pages:
            yield from page.keys

    def items(
        self, start: K | None = None, end: K | None = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Yield the items with `start <= key < end` in order. None means unbounded.

        The mapping must not be modified during iteration, so use a `copy` for a long scan.
        """
        low, high = self._locate(start), self._locate(end, len(self._pages))
        step = -1 if reverse else 1
        pages = range(low[0], min(high[0] + 1, len(self._pages)))
        for page_index in pages[::step]:
            page = self._pages[page_index]
            first = low[1] if page_index == low[0] else 0
            last = high[1] if page_index == high[0] else len(page.keys)
            for offset in range(first, last)[::step]:
                yield page.keys[offset], page.values[offset]

    def slices(self, start: K, end: K | None) -> Iterator[tuple[Sequence[K], Sequence[V]]]:
        """Iterate over a range like `items`, yielding one page's keys and values at a time."""
        (low, first), (high, last) = self._locate(start), self._locate(end, len(self._pages))
        for page_index in range(low, min(high + 1, len(self._pages))):
            page = self._pages[page_index]
            part = slice(first if page_index == low else 0, last if page_index == high else None)
            if keys := page.keys[part]:
                yield keys, page.values[part]

    def position(self, key: K) -> int:
        """Return the number of keys less than `key`."""
        page_index, offset = self._locate(key)
        return sum(self._sizes[:page_index]) + offset

    def count(self, start: K | None = None, end: K | None = None) -> int:
        """Count the keys with `start <= key < end`. None means unbounded."""
        above = self._size if end is None else self.position(end)
        return max(0, above - (0 if start is None else self.position(start)))

    def pages(self) -> Iterator[tuple[Sequence[K], Sequence[V]]]:
        """Yield each page's keys and values in order. Do not modify them."""
        for page in self._pages:
            _freeze(page)
            yield page.keys, page.values

    def extend(self, keys: Sequence[K], values: Sequence[V]) -> None:
        """Set multiple items.

        If the keys are sorted and greater than all existing keys, this is fast and produces full
        pages.
        """
        if (self._last_keys and keys and not self._last_keys[-1] < keys[0]) or not all(
            map(lt, keys, islice(keys, 1, None))
        ):
            for key, value in zip(keys, values, strict=True):
                self[key] = value
            return
        for start in range(0, len(keys), PAGE):
            part = slice(start, start + PAGE)
            page = _Page(list(keys[part]), list(values[part]), self._owner)
            self._replace_pages(len(self._pages), len(self._pages), [page])
        self._size += len(keys)

    def copy(self) -> Pages[K, V]:
        """Return a shallow copy, which is safe to use from another thread."""
        duplicate: Pages[K, V] = Pages()
        duplicate._pages, duplicate._last_keys = self._pages.copy(), self._last_keys.copy()
        duplicate._sizes, duplicate._size = self._sizes[:], self._size
        self._owner = object()  # neither mapping may modify the shared pages now
        return duplicate

    def cut(self, start: K | None = None, end: K | None = None) -> Pages[K, V]:
        """Remove and return the items with `start <= key < end`. None means unbounded.

        Freeing a large result can be slow. See `deferred_free.release`.
        """
        (low, first), (high, last) = self._locate(start), self._locate(end, len(self._pages))
        removed: Pages[K, V] = Pages()
        if low == high and first < last:
            page, part = self._writable(low), slice(first, last)
            removed.extend(page.keys[part], page.values[part])
            # This never removes the page's last key, which is at least `end`.
            del page.keys[part], page.values[part]
            self._sizes[low] -= len(removed)
        elif low < high:
            low = 0 if start is None else self._split_before(start)
            high = len(self._pages) if end is None else self._split_before(end)
            removed._replace_pages(0, 0, self._pages[low:high])
            removed._size = sum(removed._sizes)
            self._replace_pages(low, high, [])
        self._size -= removed._size
        if removed._size:
            for index in (low, low - 1):  # the pages around the cut may be small now
                if 0 <= index < len(self._pages) and len(self._pages[index].keys) < _MERGE_BELOW:
                    self._merge(index)
        return removed

    def discard(self, start: K, end: K) -> int:
        """Remove and free a range of keys and return how many there were.

        This is faster than `cut` when the range contains a single key.
        """
        before = self._size
        page_index, offset = self._locate(start)
        if page_index < len(self._pages):
            keys = self._pages[page_index].keys
            stop = bisect_left(keys, end, offset)
            if stop - offset <= 1 and (stop < len(keys) or page_index + 1 == len(self._pages)):
                if stop > offset:
                    self._last_hit = page_index, offset
                    self.pop(keys[offset])
            elif len(removed := self.cut(start, end)) > PAGE:
                release(removed)
        return before - self._size

    def paste(self, other: Pages[K, V]) -> None:
        """Reinsert the items that `cut` returned.

        This mapping must have no keys within their range. `other` must not have been copied, and
        cannot be used afterward.
        """
        if other._pages:
            page_index = self._split_before(other._pages[0].keys[0])
            self._replace_pages(page_index, page_index, other._pages)
            self._size += other._size

    def let_go(self) -> bool:
        """Remove the last page and return False if there was none.

        This allows a large mapping to be freed incrementally.
        """
        if not self._pages:
            return False
        self._pages.pop()
        self._last_keys.pop()
        self._size -= self._sizes.pop()
        return True

    def summing(self, of: Callable[[K, V], int]) -> Generator[None, None, int]:
        """Incrementally sum `of(key, value)` over all items.

        The result does not depend on the page boundaries. Each page caches its sum until it is
        modified, and copies share that cache, so `of` must always be the same function.
        """
        total = 0
        for page in self._pages:
            page_sum = page.sum
            if page_sum is None:
                _freeze(page)
                page_sum = 0
                for start in range(0, len(page.keys), _KEYS_PER_STEP):
                    part = slice(start, start + _KEYS_PER_STEP)
                    page_sum += sum(map(of, page.keys[part], page.values[part]))
                    yield
                page.sum = page_sum
            total += page_sum
        return total

    def weighing(self) -> Weighing:
        """Incrementally estimate the size of the keys and values, in bytes.

        The result reflects the mapping as of the first step, so it is safe to modify it in between.
        A copy's pages are immutable, so each is weighed only once and writes need no bookkeeping.
        """
        total, pages = 0, self.copy()._pages  # noqa: SLF001
        while pages:
            page = pages.pop()  # frees pages that have since been deleted, one at a time
            if page.weight is None:
                page.weight = (yield from weighing(page.keys)) + (yield from weighing(page.values))
            total += page.weight
        return total

    def _is_at(self, page_index: int, offset: int, key: K) -> bool:
        """Return whether the key is at the given page and offset."""
        if page_index >= len(self._pages):
            return False
        keys = self._pages[page_index].keys
        return offset < len(keys) and bool(keys[offset] == key)

    def _writable(self, page_index: int) -> _Page[K, V]:
        """Return the page for modification, copying it first if it is shared."""
        page = self._pages[page_index]
        if page.owner is not self._owner:
            page = self._pages[page_index] = _Page(list(page.keys), list(page.values), self._owner)
        page.sum = None
        return page

    def _replace_pages(self, low: int, high: int, pages: list[_Page[K, V]]) -> None:
        """Replace the pages from `low` up to, but not including, `high`."""
        keys = list(map(_keys_of, pages))
        self._pages[low:high] = pages
        self._last_keys[low:high] = map(_last_of, keys)
        self._sizes[low:high] = array("l", map(len, keys))

    def _append(self, key: K, value: V) -> None:
        """Add a key greater than all others. Adding keys in order produces full pages."""
        self._size += 1
        last = len(self._pages) - 1
        if last < 0 or len(self._pages[last].keys) >= PAGE:
            self._replace_pages(last + 1, last + 1, [_Page([key], [value], self._owner)])
            return
        page = self._writable(last)
        page.keys.append(key)
        page.values.append(value)
        self._last_keys[last] = key
        self._sizes[last] += 1

    def _split(self, page_index: int, offset: int) -> None:
        """Split a page at an index."""
        page = self._pages[page_index]
        halves = [
            _Page(list(page.keys[part]), list(page.values[part]), self._owner)
            for part in (slice(offset), slice(offset, None))
        ]
        self._replace_pages(page_index, page_index + 1, halves)

    def _merge(self, page_index: int) -> None:
        """Merge a small page with a neighbor if the result has enough free space."""
        for left in (page_index, page_index - 1):
            if not 0 <= left < len(self._pages) - 1:
                continue
            one, other = self._pages[left], self._pages[left + 1]
            if len(one.keys) + len(other.keys) <= PAGE - _MERGE_BELOW:
                keys, values = [*one.keys, *other.keys], [*one.values, *other.values]
                self._replace_pages(left, left + 2, [_Page(keys, values, self._owner)])
                return

    def _locate(self, key: K | None, default_page: int = 0) -> tuple[int, int]:
        """Return the page and offset of the first key that is at least `key`.

        If `key` is None, returns the start of `default_page`.
        """
        if key is None:
            return default_page, 0
        page_index = bisect_left(self._last_keys, key)
        if page_index == len(self._last_keys):
            return page_index, 0
        return page_index, bisect_left(self._pages[page_index].keys, key)

    def _split_before(self, key: K) -> int:
        """Create a page boundary before the first key that is at least `key`.

        Returns the index of the page that starts there.
        """
        page_index, offset = self._locate(key)
        if offset:
            self._split(page_index, offset)
            page_index += 1
        return page_index


def _freeze(page: _Page[Any, Any]) -> None:
    """Convert the lists of a page that is unlikely to change soon into tuples.

    Python's garbage collector skips tuples that contain only numbers, strings and other such
    tuples, but it visits every element of a list each time.
    """
    if type(page.keys) is list:
        page.owner = None
        page.keys, page.values = tuple(page.keys), tuple(page.values)
