"""The parts of a run that can lie in its own record, so that a short run takes few rows.

From `Feature.INLINE_PARTS` on, the `tail` of a `RunRecord` can be bytes: a header, and then either
all entries of its journal or none, each after its length. They are a stored format.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

FORMAT: Final = 1

MAX_JOURNAL_BYTES: Final = 2_000
"""A longer journal is a collection, since each entry would rewrite the whole record."""

NO_TIME: Final = -1

Tail = bytes | tuple[bytes, ...]
"""The inline parts of a run, or else the signals that it keeps for a retry."""

_HEADER: Final = Struct(">BqQ?")
_LENGTH_BYTES: Final = 2


class Header(NamedTuple):
    """A run has completed or was cancelled at the `stamp`, with this `version` of the code. With
    `NO_TIME` or the version 0, only the tables `expiry` and `run_versions` can have these."""

    format: int = FORMAT
    stamp: int = NO_TIME
    version: int = 0
    is_pinned: bool = False


_NO_HEADER: Final = Header()
_EMPTY: Final = _HEADER.pack(*_NO_HEADER)


def header_in(tail: Tail) -> Header:
    """The header of a tail, or one with the defaults."""
    return tuple.__new__(Header, _HEADER.unpack_from(tail)) if type(tail) is bytes else _NO_HEADER


def with_header(tail: Tail, header: Header) -> bytes:
    """A tail that has no signals, with another header."""
    return _HEADER.pack(*header) + (tail[_HEADER.size :] if type(tail) is bytes else b"")


def has_journal(tail: Tail) -> bool:
    """Whether the entries of a run lie in this tail."""
    return type(tail) is bytes and len(tail) > _HEADER.size


def journal_in(tail: Tail) -> list[bytes]:
    """The entries that lie in a tail."""
    entries = []
    end = _HEADER.size
    while type(tail) is bytes and end < len(tail):
        start = end + _LENGTH_BYTES
        end = start + int.from_bytes(tail[end:start])
        entries.append(tail[start:end])
    return entries


def with_entries(tail: Tail, entries: tuple[bytes, ...]) -> bytes | None:
    """A tail with further entries; None if it has signals, or too little room."""
    tail = tail or _EMPTY
    if type(tail) is not bytes:
        return None
    for entry in entries:
        if len(tail) - _HEADER.size + _LENGTH_BYTES + len(entry) > MAX_JOURNAL_BYTES:
            return None
        tail += len(entry).to_bytes(_LENGTH_BYTES) + entry
    return tail


def without_journal(tail: Tail) -> Tail:
    """A tail without its journal."""
    if type(tail) is not bytes:
        return tail
    return () if tail.startswith(_EMPTY) else tail[: _HEADER.size]
