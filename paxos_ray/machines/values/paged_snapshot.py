"""Large mappings in snapshots: copied at once, then pickled and read page by page.

An object with its state in `Pages` puts `Frozen(pages)` into its snapshot, and reads it with
`thaw`. The form of the pickle depends on the island's feature level, see `snapshot_level`.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from operator import is_
from pickle import PickleBuffer
from typing import Any, Final, Generic, SupportsIndex, TypeVar

from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.paging.paged_map import PAGE, Ordered, Pages
from paxos_ray.machines.values.plain_pickle import TooLong, dumps, loads

PAGE_BYTES: Final = 1 << 21
"""The maximum bytes of a pickled page, unless it has only one key. No other thread runs while a
page is pickled or read."""

K = TypeVar("K", bound=Ordered)
T = TypeVar("T")
Fields = tuple[Any, ...]

_level: ContextVar[int] = ContextVar("paxos_ray snapshot level", default=FIRST)
_is_consuming: ContextVar[bool] = ContextVar("paxos_ray consumes a snapshot", default=False)


@contextmanager
def snapshot_level(level: int) -> Iterator[None]:
    """In this block, `Frozen` mappings are pickled in the form for citizens of that feature level:
    below `Feature.PAGED_STATE` a dict, else a list with one `bytes` per page."""
    token = _level.set(level)
    try:
        yield
    finally:
        _level.reset(token)


@contextmanager
def consuming_pages() -> Iterator[None]:
    """In this block, `thaw` removes each pickled page from its snapshot, so that the state is not
    in memory twice. Reading a mapping a second time raises an error."""
    token = _is_consuming.set(True)
    try:
        yield
    finally:
        _is_consuming.reset(token)


class Frozen(Generic[K]):
    """A copy of a mapping, made in microseconds. Its values are tuples of equal length. It can be
    pickled in another thread while the original changes.

    If the mapping is in two parts, `extra` is the smaller one. They are joined when they are read.
    If it is `opaque`, the last field of each value may differ between citizens, as a pickle does,
    and digests leave it out.
    """

    __slots__ = ("_extra", "_level", "_pages", "opaque")

    def __init__(
        self, pages: Pages[K, Fields], extra: dict[K, Fields] | None = None, opaque: bool = False
    ) -> None:
        self.opaque = opaque
        self._level = _level.get()
        self._pages = pages.copy()
        self._extra = dict(extra or {})

    def __len__(self) -> int:
        return len(self._pages) + len(self._extra)

    @property
    def pages(self) -> Pages[K, Fields]:
        """The whole mapping."""
        while self._extra:
            key, value = self._extra.popitem()
            self._pages[key] = value
        return self._pages

    def items(self) -> Iterator[tuple[K, Fields]]:
        """Each key with its value, in order."""
        for keys, values in self.pages.pages():
            yield from zip(keys, values, strict=True)

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        if self._level < Feature.PAGED_STATE:
            return dict, (), None, None, self.items()
        parts = (part for page in self.pages.pages() for part in _pickle_page(*page))
        return list, (), None, map(_FreedWhenWritten, parts) if int(protocol) >= 5 else parts


class InFile:
    """Stands for a mapping whose rows lie in a state file. `totalling` works out the number of its
    rows and the sum of their hashes. It is pickled as its `content_bytes`."""

    __slots__ = ("_has_rows", "content_bytes", "totalling")

    def __init__(
        self, totalling: Generator[None, None, tuple[int, int]], has_rows: bool, content_bytes: int
    ) -> None:
        self.totalling = totalling
        self.content_bytes = content_bytes
        self._has_rows = has_rows

    def __bool__(self) -> bool:
        return self._has_rows

    def __reduce__(self) -> tuple[Any, ...]:
        return int, (self.content_bytes,)


class _FreedWhenWritten:
    """A stand-in that is unpickled as these bytes. A pickler keeps all objects that it has written,
    which for pages would be a second copy of the state. Of this one, it keeps only an empty
    buffer."""

    __slots__ = ("_buffer",)

    def __init__(self, content: bytes) -> None:
        self._buffer = PickleBuffer(content)

    def __reduce__(self) -> tuple[Any, ...]:
        # The pickler asks for an object's items after it has written its arguments. `release`
        # returns None, so there are no items.
        return bytes, (self._buffer,), None, iter(self._buffer.release, None)


def thaw(stored: Any, width: int) -> Iterator[tuple[Sequence[Any], list[tuple[Any, ...]]]]:
    """Read a mapping of a snapshot, in any of its forms. Yields a batch of keys at a time, and the
    columns of their values (`zip(*columns)` gives the values). The keys are in order, unless
    `stored` is a dict.

    Columns can be checked faster than values. Raises `TypeError` or `ValueError` if `stored` is not
    such a mapping, or if its values do not have `width` fields.
    """
    for keys, columns in _read_columns(stored):
        if len(columns) != width or any(len(column) != len(keys) for column in columns):
            raise ValueError("a page of a snapshot has the wrong number of columns")
        yield keys, columns


def load_rows(stored: Any, width: int) -> Pages[Any, Fields]:
    """A mapping of a snapshot, as `Pages`. Raises as `thaw` does."""
    rows: Pages[Any, Fields] = Pages()
    for keys, columns in thaw(stored, width):
        rows.extend(keys, list(zip(*columns, strict=True)))
    return rows


def batches(items: Iterable[tuple[K, T]]) -> Iterator[list[tuple[K, T]]]:
    """The items in lists of the length of a page."""
    rest = iter(items)
    while batch := list(islice(rest, PAGE)):
        yield batch


def _pickle_page(keys: Sequence[Any], values: Sequence[Fields]) -> Iterator[bytes]:
    """The pickle of a page; those of several smaller ones if its values are large."""
    index, count = 0, len(keys)
    while index < len(keys):
        try:
            pickled = _pickle_columns(keys[index : index + count], values[index : index + count])
        except TooLong:
            count //= 2
            continue
        yield pickled
        index += count
        if len(pickled) < PAGE_BYTES // 4:
            count *= 2


def _pickle_columns(keys: Sequence[Any], values: Sequence[Fields]) -> bytes:
    columns = list(zip(*values, strict=True))
    for index in range(1, len(columns)):
        # Equal columns are pickled once, and are one object after unpickling, as they are here.
        if all(map(is_, columns[index - 1], columns[index])):
            columns[index] = columns[index - 1]
    return dumps((tuple(keys), columns), PAGE_BYTES if len(keys) > 1 else None)


def _read_columns(stored: Any) -> Iterator[tuple[Sequence[Any], list[tuple[Any, ...]]]]:
    if isinstance(stored, Frozen):
        for keys, values in stored.pages.pages():
            yield keys, list(zip(*values, strict=True))
    elif type(stored) is dict:
        for batch in batches(stored.items()):
            rows = (fields for _, fields in batch)
            yield [key for key, _ in batch], list(zip(*rows, strict=True))
    elif type(stored) is list:
        for index, page in enumerate(stored):
            if _is_consuming.get():
                stored[index] = None
            keys, columns = loads(page)
            if type(keys) is not tuple or type(columns) is not list:
                raise TypeError("a page of a snapshot is malformed")
            yield keys, columns
    else:
        raise TypeError(f"a mapping of a snapshot cannot be a {type(stored).__name__}")
