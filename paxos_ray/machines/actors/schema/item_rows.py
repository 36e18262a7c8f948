"""Rows and responses for collection items. See `rows` for the format."""

from collections.abc import Collection, Iterable, Sequence
from operator import itemgetter
from struct import Struct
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


# -- packs ---------------------------------------------------------------------------------
#
# Rows and pointers for items that are stored in packs. See `turns.items`.

PACKED: Final = -1
"""The `version` of an `ItemsRow` or `StoredItem` that contains pointers instead of pickles."""

PACK_HEADER: Final = b"paxos_ray pack 1"
"""A pack starts with this format marker, followed by `NONCE_BYTES` random bytes and the items."""

NONCE_BYTES: Final = 16

_POINTER: Final = Struct(">B20sIIIIq")
_MARK: Final = 0xFF  # no pickle starts with this byte

POINTER_BYTES: Final = _POINTER.size


class Pointer(NamedTuple):
    """Locates an item in the pack with this `digest` and `pack_size`.

    `checksum` is the CRC-32 of the item, and `version` identifies the code that pickled it.
    """

    digest: str
    pack_size: int
    offset: int
    length: int
    checksum: int
    version: int

    def encode(self) -> bytes:
        """Convert to the stored format."""
        return _POINTER.pack(_MARK, bytes.fromhex(self.digest), *self[1:])

    @classmethod
    def decode(cls, encoded: bytes) -> Self:
        """Parse the output of `encode`."""
        _, digest, *numbers = _POINTER.unpack(encoded)
        return cls(digest.hex(), *numbers)


def pack_of(pointers: Sequence[bytes]) -> str | None:
    """Return the digest of the one pack that all pointers refer to, or None if there is none."""
    if set(map(len, pointers)) != {POINTER_BYTES}:
        return None
    digests = [Pointer.decode(pointer).digest for pointer in pointers]
    return digests[0] if len(set(digests)) == 1 else None


class PackUse(NamedTuple):
    """A pack's `size`, and how many of its bytes belong to current items."""

    size: int
    live: int


class PackKeys(NamedTuple):
    """The keys of the items that a pack was written with."""

    keys: tuple[str, ...]


class Survivors(NamedTuple):
    """The `keys` and `pointers` of the current items in a sparse pack of a `collection`."""

    collection: int
    keys: list[str]
    pointers: list[bytes]
