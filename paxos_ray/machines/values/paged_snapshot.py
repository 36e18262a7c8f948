"""Large mappings in snapshots: copied at once, then pickled and read page by page.

An object with its state in `Pages` puts `Frozen(pages)` into its snapshot, and reads it with
`thaw`. The form of the pickle depends on the island's feature level, see `snapshot_level`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from operator import is_
from typing import Any, Final, Generic, TypeVar

from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.paging.paged_map import PAGE, Ordered, Pages
from paxos_ray.machines.values.plain_pickle import TooLong, dumps, loads

PAGE_BYTES: Final = 1 << 21
"""The most bytes of a pickled page, unless it has only one key. No other thread runs while a page
is pickled or read."""

K = TypeVar("K", bound=Ordered)
T = TypeVar("T")
Fields = tuple[Any, ...]

_level: ContextVar[int] = ContextVar("paxos_ray snapshot level", default=FIRST)


@contextmanager
def snapshot_level(level: int) -> Iterator[None]:
    """Within this, `Frozen` mappings are pickled in the form for citizens of that feature level:
    below `Feature.PAGED_STATE` a dict, else a list with one `bytes` per page."""
    token = _level.set(level)
    try:
        yield
    finally:
        _level.reset(token)


class Frozen(Generic[K]):
    """A copy of a mapping, made in microseconds. Its values are tuples of equal length. It can be
    pickled in another thread while the original changes.

    If the mapping is in two parts, `more` is the smaller one. They are joined when they are read.
    """

    __slots__ = ("_level", "_more", "_pages")

    def __init__(self, pages: Pages[K, Fields], more: dict[K, Fields] | None = None) -> None:
        self._level = _level.get()
        self._pages = pages.copy()
        self._more = dict(more or {})

    def __len__(self) -> int:
        return len(self._pages) + len(self._more)

    @property
    def pages(self) -> Pages[K, Fields]:
        """The whole mapping."""
        while self._more:
            key, value = self._more.popitem()
            self._pages[key] = value
        return self._pages

    def items(self) -> Iterator[tuple[K, Fields]]:
        """Each key with its value, in order."""
        for keys, values in self.pages.pages():
            yield from zip(keys, values, strict=True)

    def __reduce__(self) -> tuple[Any, ...]:
        if self._level < Feature.PAGED_STATE:
            return dict, (), None, None, self.items()
        return list, (), None, (part for page in self.pages.pages() for part in _parts(*page))


def thaw(stored: Any, width: int) -> Iterator[tuple[Sequence[Any], list[tuple[Any, ...]]]]:
    """Read a mapping of a snapshot, in any of its forms. Yields some keys at a time, and the
    columns of their values (`zip(*columns)` gives the values). The keys are in order, unless
    `stored` is a dict.

    Columns can be checked faster than values. Raises `TypeError` or `ValueError` if `stored` is not
    such a mapping, or if its values do not have `width` fields.
    """
    for keys, columns in _read(stored):
        if len(columns) != width or any(len(column) != len(keys) for column in columns):
            raise ValueError("a page of a snapshot has the wrong number of columns")
        yield keys, columns


def batches(items: Iterable[tuple[K, T]]) -> Iterator[list[tuple[K, T]]]:
    """The items in lists of the length of a page."""
    rest = iter(items)
    while some := list(islice(rest, PAGE)):
        yield some


def _parts(keys: Sequence[Any], values: Sequence[Fields]) -> Iterator[bytes]:
    """The pickle of a page; those of several smaller ones if its values are large."""
    at, count = 0, len(keys)
    while at < len(keys):
        try:
            packed = _packed(keys[at : at + count], values[at : at + count])
        except TooLong:
            count //= 2
            continue
        yield packed
        at += count
        if len(packed) < PAGE_BYTES // 4:
            count *= 2


def _packed(keys: Sequence[Any], values: Sequence[Fields]) -> bytes:
    columns = list(zip(*values, strict=True))
    for at in range(1, len(columns)):
        # Equal columns are pickled once, and are one object after unpickling, as they are here.
        if all(map(is_, columns[at - 1], columns[at])):
            columns[at] = columns[at - 1]
    return dumps((tuple(keys), columns), PAGE_BYTES if len(keys) > 1 else None)


def _read(stored: Any) -> Iterator[tuple[Sequence[Any], list[tuple[Any, ...]]]]:
    if isinstance(stored, Frozen):
        for keys, values in stored.pages.pages():
            yield keys, list(zip(*values, strict=True))
    elif type(stored) is dict:
        for some in batches(stored.items()):
            yield [key for key, _ in some], list(zip(*(each for _, each in some), strict=True))
    elif type(stored) is list:
        for page in stored:
            keys, columns = loads(page)
            if type(keys) is not tuple or type(columns) is not list:
                raise TypeError("a page of a snapshot is malformed")
            yield keys, columns
    else:
        raise TypeError(f"a mapping of a snapshot cannot be a {type(stored).__name__}")


PAGED = Feature.PAGED_STATE
