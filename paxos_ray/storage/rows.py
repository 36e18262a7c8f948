"""Entries of the log as rows of plain values, each with a checksum."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from zlib import crc32

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.wire.codec import VERSION, seal, unseal

Row = tuple[Any, ...]
"""The numbers of the position and of the one before, the stamp, the body and the checksum."""


def row_of(entry: Entry) -> Row:
    """The entry as a row. The body of a government is sealed."""
    position, previous, stamp, body = entry
    if position.entry == 0:
        body = seal(body, version=VERSION)
    numbers = position + previous + (stamp,)
    return (*numbers, body, _checksum(numbers, body))


def entry_of(row: Sequence[Any]) -> Entry | None:
    """The entry in a row; None if the row is damaged."""
    *place, stamp, body, checksum = row
    if _checksum((*place, stamp), body) != checksum:
        return None
    position, previous = Position(*place[:2]), Position(*place[2:])
    return Entry(position, previous, stamp, body if position.entry else unseal(body))


def _checksum(numbers: tuple[int, ...], body: bytes) -> int:
    return crc32(body, crc32(b"%r %r %r %r %r" % numbers))
