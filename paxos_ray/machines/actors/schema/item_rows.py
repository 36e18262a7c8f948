"""The rows and answers that concern the items of collections. See `rows` for their form."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from operator import itemgetter
from typing import Any, Final, NamedTuple, Self
from zlib import crc32

from paxos_ray.machines.actors.schema.rows import named, plain
from paxos_ray.machines.values.argument_kinds import ArgumentKind, rows_of
from paxos_ray.machines.values.paged_snapshot import Fields

FIRST_ITEM: Final = "i"
"""Items have the keys of `encode_key`, from this one on. Lower keys have the code of classes."""

END: Final = "~"
"""All keys of a collection are below this one."""

ITEM_BYTES: Final = 200
"""The memory of an item, besides its key and its pickle."""

KeyRange = tuple[str, str]
"""The keys from the first on, and below the second."""

EVERYTHING: Final[KeyRange] = "", END


def after(key: str) -> str:
    """The lowest key above this one."""
    return key + "\0"


class ItemsRow(NamedTuple):
    """A row of a commit. From a collection of the actor `key`, it removes some ranges, and then
    sets `keys` to `items`, which this `version` of the code has pickled."""

    slot: int
    key: str
    collection: int
    version: int
    is_draft: bool
    removed: tuple[KeyRange, ...]
    keys: tuple[str, ...]
    items: tuple[bytes, ...]


class StoredItem(NamedTuple):
    """An item, and the `version` of the code that has pickled it."""

    version: int
    packed: bytes


class PageRequest(NamedTuple):
    """Asks for the first items from `start` on and below `end`, or in `reverse` for the last ones,
    until they have `limit_bytes`."""

    collection: int
    start: str
    end: str
    reverse: bool
    limit_bytes: int


class ItemsPage(NamedTuple):
    """All items that a collection has from `start` on and below `end`, in order."""

    start: str
    end: str
    keys: list[str]
    items: list[StoredItem]

    def plain(self) -> Fields:
        """The answer as it is sent."""
        return self.start, self.end, self.keys, plain(self.items)

    @classmethod
    def parse(cls, answer: Fields) -> Self:
        """The inverse of `plain`."""
        start, end, keys, items = answer
        return cls(start, end, keys, named(StoredItem, items))

    @property
    def size(self) -> int:
        """See `size_of`."""
        return size_of(self.keys, map(packed_of, self.items))


def checksum_of_items(items: Iterable[Fields]) -> int:
    """A sum over the versions and the pickles of items, fixed by `Feature.CHECKED_STATES`."""
    return sum([crc32(packed, version) for version, packed in items])


def size_of(keys: Collection[str], items: Iterable[bytes]) -> int:
    """The bytes that count for these items with their keys."""
    return ITEM_BYTES * len(keys) + sum(map(len, keys)) + sum(map(len, items))


def are_pairs(values: Iterable[Any]) -> bool:
    """Whether each is a tuple of two strings."""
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
