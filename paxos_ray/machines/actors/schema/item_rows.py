"""Rows and responses for collection items. See `rows` for the format."""

from collections.abc import Collection, Iterable
from operator import itemgetter
from typing import Any, Final, NamedTuple, Self
from zlib import crc32

from paxos_ray.machines.actors.schema.rows import Plain, fields_of, named, plain, unchecked
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

FIRST_ITEM: Final = "i"
"""The lowest item key from `encode_key`. Lower keys store class code."""

END: Final = "~"
"""All keys of a collection are below this one."""

ITEM_BYTES: Final = 200
"""An item's memory overhead, excluding its key and pickle."""

KeyRange = tuple[str, str]
"""A half-open range of keys."""

EVERYTHING: Final[KeyRange] = "", END


def after(key: str) -> str:
    """Return the lowest key greater than `key`."""
    return key + "\0"


class ItemsRow(NamedTuple):
    """A commit row that updates a collection on the actor `key`.

    Deletes the `removed` ranges, then sets `keys` to `items`. `version` identifies the code that
    pickled the items.
    """

    slot: int
    key: str
    collection: int
    version: int
    is_draft: bool
    removed: tuple[KeyRange, ...]
    keys: tuple[str, ...]
    items: tuple[bytes, ...]


class StoredItem(NamedTuple):
    """An item and the `version` of the code that pickled it."""

    version: int
    packed: bytes


class PageRequest(NamedTuple):
    """Requests up to `limit_bytes` of the items in the range [`start`, `end`).

    Items are taken from the start of the range, or from its end if `reverse` is set.
    """

    collection: int
    start: str
    end: str
    reverse: bool
    limit_bytes: int


class ItemsPage(NamedTuple):
    """All of a collection's items in the range [`start`, `end`), in order."""

    start: str
    end: str
    keys: list[str]
    items: list[StoredItem]

    def plain(self) -> Plain[ItemsPage]:
        """Convert to the wire format."""
        return unchecked((self.start, self.end, self.keys, plain(self.items)))

    @classmethod
    def parse(cls, answer: Plain[ItemsPage]) -> Self:
        """Parse the output of `plain`."""
        start, end, keys, items = fields_of(answer)
        return cls(start, end, keys, named(StoredItem, items))  # type: ignore[arg-type]

    @property
    def size(self) -> int:
        """See `size_of`."""
        return size_of(self.keys, map(packed_of, self.items))


def checksum_of_items(items: Iterable[Fields]) -> int:
    """Checksum the items' versions and pickles. Fixed by `Feature.CHECKED_STATES`."""
    return sum([crc32(packed, version) for version, packed in items])


def size_of(keys: Collection[str], items: Iterable[bytes]) -> int:
    """Return the accounted size of items and their keys, in bytes."""
    return ITEM_BYTES * len(keys) + sum(map(len, keys)) + sum(map(len, items))


def are_pairs(values: Iterable[Any]) -> bool:
    """Return whether every value is a tuple of two strings."""
    return all(type(pair) is tuple and (*map(type, pair),) == (str, str) for pair in values)


def _is_valid(row: ItemsRow) -> bool:
    return (
        len(row.keys) == len(row.items)
        and {bytes}.issuperset(map(type, row.items))
        and all(type(key) is str and key < END for key in row.keys)
        and are_pairs(row.removed)
    )


_ROWS = rows_of(ItemsRow)
_REQUESTS = rows_of(PageRequest)
ITEMS: Final = ArgumentKind(
    "a list of changes of collections",
    lambda rows: _ROWS.fits(rows) and all(map(_is_valid, named(ItemsRow, rows))),
)
PAGE_REQUEST: Final = ArgumentKind("a request for items", lambda fields: _REQUESTS.fits([fields]))

packed_of = itemgetter(StoredItem._fields.index("packed"))
