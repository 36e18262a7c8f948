"""Log entries as checksummed rows of plain values."""

from collections.abc import Sequence
from typing import Any
from zlib import crc32

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.wire.codec import VERSION, seal, unseal

type Row = tuple[Any, ...]
"""An entry's position and previous position (flattened), stamp, body and checksum."""


def row_of(entry: Entry) -> Row:
    """Convert an entry to a row, sealing the body if it is a government."""
    position, previous, stamp, body = entry
    if position.entry == 0:
        body = seal(body, version=VERSION)
    numbers = position + previous + (stamp,)
    return (*numbers, body, _checksum(numbers, body))


def entry_of(row: Sequence[Any]) -> Entry | None:
    """Convert a row to an entry, or return None if the row is damaged."""
    *place, stamp, body, checksum = row
    if _checksum((*place, stamp), body) != checksum:
        return None
    position, previous = Position(*place[:2]), Position(*place[2:])
    return Entry(position, previous, stamp, body if position.entry else unseal(body))


def _checksum(numbers: tuple[int, ...], body: bytes) -> int:
    return crc32(body, crc32(b"%r %r %r %r %r" % numbers))
