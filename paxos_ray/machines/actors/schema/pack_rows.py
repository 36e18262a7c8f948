"""Rows and pointers for items that are stored in packs. See `turns.items`."""

from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple, Self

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
