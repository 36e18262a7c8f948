"""Large mappings in snapshots: copied immediately, then pickled and read page by page.

An object that keeps its state in `Pages` puts `Frozen(pages)` in its snapshot and reads it back
with `thaw`. The pickle format depends on the island's feature level (see `snapshot_level`).
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from itertools import islice
from operator import is_
from pickle import PickleBuffer
from typing import Any, Final, SupportsIndex

from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.paging.paged_map import PAGE, Ordered, Pages
from paxos_ray.machines.values.plain_pickle import TooLong, dumps, loads

PAGE_BYTES: Final = 1 << 21
"""The maximum size of a pickled page, unless it has only one key.

No other thread can run while a page is being pickled or read.
"""

Fields = tuple[Any, ...]

_level: ContextVar[int] = ContextVar("paxos_ray snapshot level", default=FIRST)
_is_consuming: ContextVar[bool] = ContextVar("paxos_ray consumes a snapshot", default=False)


def snapshot_level(level: int) -> AbstractContextManager[object]:
    """Make the `Frozen` mappings in this block use the pickle format for `level`.

    The format is a dict below `Feature.PAGED_STATE`, and otherwise a list with one `bytes` per
    page.
    """
    return _level.set(level)


def consuming_pages() -> AbstractContextManager[object]:
    """Make `thaw` remove each pickled page from its snapshot, inside this block.

    This avoids holding the state in memory twice. Reading a mapping a second time raises an error.
    """
    return _is_consuming.set(True)


class Frozen[K: Ordered]:
    """A copy of a mapping of equal-length tuples, created in microseconds.

    Another thread can pickle it while the original changes.

    If the mapping has two parts, `extra` is the smaller one, and they are merged when read. If
    `opaque` is true, each value's last field, such as a pickle, may differ between citizens and is
    excluded from digests.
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
        """Yield each key and value, in order."""
        for keys, values in self.pages.pages():
            yield from zip(keys, values, strict=True)

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        if self._level < Feature.PAGED_STATE:
            return dict, (), None, None, self.items()
        parts = (part for page in self.pages.pages() for part in _pickle_page(*page))
        return list, (), None, map(_FreedWhenWritten, parts) if int(protocol) >= 5 else parts


class InFile:
    """A placeholder for a mapping whose rows are stored in a state file.

    `totalling` computes the row count and the sum of the row hashes. The placeholder is pickled as
    its `content_bytes`.
    """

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
    """A stand-in that unpickles as the given bytes.

    A pickler keeps every object that it writes, which for pages would amount to a second copy of
    the state. With this stand-in, it keeps only an empty buffer.
    """

    __slots__ = ("_buffer",)

    def __init__(self, content: bytes) -> None:
        self._buffer = PickleBuffer(content)

    def __reduce__(self) -> tuple[Any, ...]:
        # The pickler asks for an object's items after it has written its arguments. `release`
        # returns None, so there are no items.
        return bytes, (self._buffer,), None, iter(self._buffer.release, None)


def thaw(stored: Any, width: int) -> Iterator[tuple[Sequence[Any], list[tuple[Any, ...]]]]:
    """Read a snapshot mapping in any of its formats.

    Yields batches of keys along with their values as columns, which are faster to validate
    (`zip(*columns)` recovers the values). The keys are sorted unless `stored` is a dict.

    Raises `TypeError` or `ValueError` if `stored` is not such a mapping, or its values do not have
    `width` fields.
    """
    for keys, columns in _read_columns(stored):
        if len(columns) != width or any(len(column) != len(keys) for column in columns):
            raise ValueError("a page of a snapshot has the wrong number of columns")
        yield keys, columns


def load_rows(stored: Any, width: int) -> Pages[Any, Fields]:
    """Load a snapshot mapping as `Pages`. Raises the same errors as `thaw`."""
    rows: Pages[Any, Fields] = Pages()
    for keys, columns in thaw(stored, width):
        rows.extend(keys, list(zip(*columns, strict=True)))
    return rows


def batches[K: Ordered, T](items: Iterable[tuple[K, T]]) -> Iterator[list[tuple[K, T]]]:
    """Yield the items in page-sized lists."""
    rest = iter(items)
    while batch := list(islice(rest, PAGE)):
        yield batch


def _pickle_page(keys: Sequence[Any], values: Sequence[Fields]) -> Iterator[bytes]:
    """Pickle a page, splitting it into smaller pages if its values are large."""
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
        # Identical columns are pickled once, so they are still shared after unpickling.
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
