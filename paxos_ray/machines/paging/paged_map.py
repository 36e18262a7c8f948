"""An ordered mapping in pages, for large state.

A page holds a few hundred keys in order, with their values. Operations on the whole mapping work on
pages, so they are either cheap or can be done a page at a time:

* a copy shares all pages with the original; before a shared page is changed, it is copied;
* a range is removed by removing its pages;
* pickling, digests and freeing memory go page by page.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import islice
from operator import lt
from typing import Any, Generic, Protocol, TypeVar

PAGE = 512
"""The most keys in one page."""

_FEW = PAGE // 4
_STEP = PAGE // 4
_ABSENT: Any = object()


class Ordered(Protocol):
    """A type whose values can be compared with each other."""

    def __lt__(self, other: Any, /) -> bool: ...


K = TypeVar("K", bound=Ordered)
V = TypeVar("V")


class _Page(Generic[K, V]):
    """Some keys in order, and their values. Only the mapping with the same `owner` may change
    it."""

    __slots__ = ("keys", "owner", "sum", "values")

    def __init__(self, keys: list[K], values: list[V], owner: object) -> None:
        # tuples after `_settle`; `_own` makes lists of them again
        self.keys: Any = keys
        self.values: Any = values
        self.owner = owner
        self.sum: int | None = None  # see `Pages.summing`


class Pages(Generic[K, V]):
    """The mapping. Its keys can be compared with each other, and do not change."""

    __slots__ = ("_found", "_lasts", "_owner", "_pages", "_size", "_sizes")

    def __init__(self, items: Iterable[tuple[K, V]] = ()) -> None:
        self._pages: list[_Page[K, V]] = []
        self._lasts: list[Any] = []  # the last key of each page
        self._sizes = array("l")  # the number of keys in each page
        self._size = 0
        self._owner = object()
        # Page and index of the key found last, as a key that was read is often changed next. Before
        # they are used, it is checked that the key is still there, so nothing else has to update
        # them.
        self._found = 0, 0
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
        """The key's value, or `default`."""
        lasts = self._lasts
        at = bisect_left(lasts, key)
        if at < len(lasts):
            page = self._pages[at]
            keys = page.keys
            place = bisect_left(keys, key)
            if keys[place] == key:
                self._found = at, place
                return page.values[place]
        return default

    def __setitem__(self, key: K, value: V) -> None:
        at, place = self._found
        if at < len(self._pages):
            page = self._pages[at]
            if place < len(page.keys) and page.keys[place] == key:
                if page.owner is not self._owner:
                    page = self._own(at)
                page.values[place] = value
                page.sum = None
                return
        lasts = self._lasts
        at = bisect_left(lasts, key)
        if at == len(lasts):
            self._append(key, value)
            return
        page = self._own(at)
        place = bisect_left(page.keys, key)
        if page.keys[place] == key:
            page.values[place] = value
            return
        page.keys.insert(place, key)
        page.values.insert(place, value)
        self._sizes[at] += 1
        self._size += 1
        if len(page.keys) > PAGE:
            self._split(at, PAGE // 2)

    def pop(self, key: K, default: Any = _ABSENT) -> Any:
        """Remove the key, and return its value, or `default`. Raises `KeyError` if there is
        neither."""
        at, place = self._found
        if not self._is_at(at, place, key):
            at, place = self._place(key)
            if not self._is_at(at, place, key):
                if default is _ABSENT:
                    raise KeyError(key)
                return default
        page = self._own(at)
        del page.keys[place]
        value = page.values.pop(place)
        self._size -= 1
        if not page.keys:
            self._exchange(at, at + 1, [])
            return value
        self._sizes[at] -= 1
        self._lasts[at] = page.keys[-1]
        if len(page.keys) < _FEW:
            self._join(at)
        return value

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def first(self) -> tuple[K, V]:
        """The first key and its value. Raises `IndexError` if there is none."""
        page = self._pages[0]
        self._found = 0, 0  # it is often removed next
        return page.keys[0], page.values[0]

    def __iter__(self) -> Iterator[K]:
        for page in self._pages:
            yield from page.keys

    def items(
        self, start: K | None = None, end: K | None = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Each key from `start` on and below `end` (None: no bound), with its value, in order.

        The mapping must not change meanwhile: take a `copy` if iterating takes long.
        """
        low, high = self._place(start), self._place(end, len(self._pages))
        step = -1 if reverse else 1
        pages = range(low[0], min(high[0] + 1, len(self._pages)))
        for at in pages[::step]:
            page = self._pages[at]
            first = low[1] if at == low[0] else 0
            last = high[1] if at == high[0] else len(page.keys)
            for place in range(first, last)[::step]:
                yield page.keys[place], page.values[place]

    def position(self, key: K) -> int:
        """How many keys are below this one."""
        at, place = self._place(key)
        return sum(self._sizes[:at]) + place

    def count(self, start: K | None = None, end: K | None = None) -> int:
        """How many keys there are from `start` on and below `end` (None: no bound)."""
        above = self._size if end is None else self.position(end)
        return max(0, above - (0 if start is None else self.position(start)))

    def pages(self) -> Iterator[tuple[Sequence[K], Sequence[V]]]:
        """The keys and values of each page, in order. Do not change them."""
        for page in self._pages:
            _settle(page)
            yield page.keys, page.values

    def extend(self, keys: Sequence[K], values: Sequence[V]) -> None:
        """Set these keys to these values. If the keys are in order and above all others, this is
        fast and makes full pages."""
        if (self._lasts and keys and not self._lasts[-1] < keys[0]) or not all(
            map(lt, keys, islice(keys, 1, None))
        ):
            for key, value in zip(keys, values, strict=True):
                self[key] = value
            return
        for at in range(0, len(keys), PAGE):
            part = slice(at, at + PAGE)
            page = _Page(list(keys[part]), list(values[part]), self._owner)
            self._exchange(len(self._pages), len(self._pages), [page])
        self._size += len(keys)

    def copy(self) -> Pages[K, V]:
        """A copy with the same values. It may be used in another thread than the original."""
        made: Pages[K, V] = Pages()
        made._pages, made._lasts = self._pages.copy(), self._lasts.copy()
        made._sizes, made._size = self._sizes[:], self._size
        self._owner = object()  # from now on neither changes a page that both have
        return made

    def cut(self, start: K | None = None, end: K | None = None) -> Pages[K, V]:
        """Remove all keys from `start` on and below `end` (None: no bound). Returns them with their
        values.

        If that is large, freeing it may take long: see `release`.
        """
        (low, first), (high, last) = self._place(start), self._place(end, len(self._pages))
        made: Pages[K, V] = Pages()
        if low == high and first < last:
            page, part = self._own(low), slice(first, last)
            made.extend(page.keys[part], page.values[part])
            # never the page's last key, which is not below `end`
            del page.keys[part], page.values[part]
            self._sizes[low] -= len(made)
        elif low < high:
            low = 0 if start is None else self._part(start)
            high = len(self._pages) if end is None else self._part(end)
            made._exchange(0, 0, self._pages[low:high])
            made._size = sum(made._sizes)
            self._exchange(low, high, [])
        self._size -= made._size
        for at in (low, low - 1):  # the pages around the cut may be small now
            if made._size and 0 <= at < len(self._pages) and len(self._pages[at].keys) < _FEW:
                self._join(at)
        return made

    def paste(self, other: Pages[K, V]) -> None:
        """Put back what `cut` returned. No key here may lie between its keys. `other` cannot be
        used afterwards, and must not have been copied."""
        if other._pages:
            at = self._part(other._pages[0].keys[0])
            self._exchange(at, at, other._pages)
            self._size += other._size

    def let_go(self) -> bool:
        """Remove the last page. Returns False if there was none. In this way a large mapping can be
        freed in pieces."""
        if not self._pages:
            return False
        self._pages.pop()
        self._lasts.pop()
        self._size -= self._sizes.pop()
        return True

    def summing(self, of: Callable[[K, V], int]) -> Generator[None, None, int]:
        """The sum of `of` over all keys and values, made in short steps. It does not depend on how
        they are spread over pages.

        Each page remembers its sum until it is changed, also in copies, so `of` must always be the
        same function.
        """
        total = 0
        for page in self._pages:
            known = page.sum
            if known is None:
                _settle(page)
                known = 0
                for at in range(0, len(page.keys), _STEP):
                    part = slice(at, at + _STEP)
                    known += sum(map(of, page.keys[part], page.values[part]))
                    yield
                page.sum = known
            total += known
        return total

    def _is_at(self, at: int, place: int, key: K) -> bool:
        """Whether the key is at this index of this page."""
        if at >= len(self._pages):
            return False
        keys = self._pages[at].keys
        return place < len(keys) and bool(keys[place] == key)

    def _own(self, at: int) -> _Page[K, V]:
        """The page, ready to be changed: a copy if it is shared."""
        page = self._pages[at]
        if page.owner is not self._owner:
            page = self._pages[at] = _Page(list(page.keys), list(page.values), self._owner)
        page.sum = None
        return page

    def _exchange(self, low: int, high: int, pages: list[_Page[K, V]]) -> None:
        """Replace the pages from `low` on and below `high`."""
        self._pages[low:high] = pages
        self._lasts[low:high] = [page.keys[-1] for page in pages]
        self._sizes[low:high] = array("l", [len(page.keys) for page in pages])

    def _append(self, key: K, value: V) -> None:
        """Add a key above all others. Adding keys in order makes full pages."""
        self._size += 1
        last = len(self._pages) - 1
        if last < 0 or len(self._pages[last].keys) >= PAGE:
            self._exchange(last + 1, last + 1, [_Page([key], [value], self._owner)])
            return
        page = self._own(last)
        page.keys.append(key)
        page.values.append(value)
        self._lasts[last] = key
        self._sizes[last] += 1

    def _split(self, at: int, place: int) -> None:
        """Split a page at an index."""
        page = self._pages[at]
        halves = [
            _Page(list(page.keys[part]), list(page.values[part]), self._owner)
            for part in (slice(place), slice(place, None))
        ]
        self._exchange(at, at + 1, halves)

    def _join(self, at: int) -> None:
        """Join a small page with a neighbour, if together they leave enough room."""
        for left in (at, at - 1):
            if not 0 <= left < len(self._pages) - 1:
                continue
            one, other = self._pages[left], self._pages[left + 1]
            if len(one.keys) + len(other.keys) <= PAGE - _FEW:
                keys, values = [*one.keys, *other.keys], [*one.values, *other.values]
                self._exchange(left, left + 2, [_Page(keys, values, self._owner)])
                return

    def _place(self, key: K | None, otherwise: int = 0) -> tuple[int, int]:
        """The page of the first key that is not below `key`, and its index there. `otherwise` is
        the page if `key` is None."""
        if key is None:
            return otherwise, 0
        at = bisect_left(self._lasts, key)
        if at == len(self._lasts):
            return at, 0
        return at, bisect_left(self._pages[at].keys, key)

    def _part(self, key: K) -> int:
        """Split a page so that one begins with the first key that is not below `key`. Returns its
        index."""
        at, place = self._place(key)
        if place:
            self._split(at, place)
            at += 1
        return at


def _settle(page: _Page[Any, Any]) -> None:
    """Turn the lists of a page into tuples, as it is unlikely to change soon. Python's garbage
    collector skips tuples of numbers, texts and such tuples; in a list it looks at each element
    every time."""
    if type(page.keys) is list:
        page.owner = None
        page.keys, page.values = tuple(page.keys), tuple(page.values)
