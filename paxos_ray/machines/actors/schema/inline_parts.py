"""Run data stored inline in the run's record, so that a short run needs few rows.

Since `Feature.INLINE_PARTS`, the `tail` of a `RunRecord` can be bytes: a header followed by either
all of the journal entries or none, each prefixed with its length. This is a stored format.
"""

from struct import Struct
from typing import Final, NamedTuple

FORMAT: Final = 1

MAX_JOURNAL_BYTES: Final = 2_000
"""Longer journals use a collection, because each entry would rewrite the whole record."""

NO_TIME: Final = -1

Tail = bytes | tuple[bytes, ...]
"""Either a run's inline parts or the signals that it keeps for a retry."""

_HEADER: Final = Struct(">BqQ?")
_LENGTH_BYTES: Final = 2


class Header(NamedTuple):
    """The `stamp` at which a run completed or was cancelled, and its code `version`.

    `NO_TIME` or version 0 means that the value, if any, is in the `expiry` or `run_versions` table.
    """

    format: int = FORMAT
    stamp: int = NO_TIME
    version: int = 0
    is_pinned: bool = False


_NO_HEADER: Final = Header()
_EMPTY: Final = _HEADER.pack(*_NO_HEADER)


def header_in(tail: Tail) -> Header:
    """Return a tail's header, or the default header."""
    return tuple.__new__(Header, _HEADER.unpack_from(tail)) if type(tail) is bytes else _NO_HEADER


def with_header(tail: Tail, header: Header) -> bytes:
    """Return a tail with its header replaced. The tail must not contain signals."""
    return _HEADER.pack(*header) + (tail[_HEADER.size :] if type(tail) is bytes else b"")


def has_journal(tail: Tail) -> bool:
    """Return whether a tail contains the run's journal."""
    return type(tail) is bytes and len(tail) > _HEADER.size


def journal_in(tail: Tail) -> list[bytes]:
    """Return the journal entries stored in a tail."""
    entries = []
    end = _HEADER.size
    while type(tail) is bytes and end < len(tail):
        start = end + _LENGTH_BYTES
        end = start + int.from_bytes(tail[end:start])
        entries.append(tail[start:end])
    return entries


def with_entries(tail: Tail, entries: tuple[bytes, ...]) -> bytes | None:
    """Return a tail with entries appended, or None if it has signals or is too full."""
    tail = tail or _EMPTY
    if type(tail) is not bytes:
        return None
    for entry in entries:
        if len(tail) - _HEADER.size + _LENGTH_BYTES + len(entry) > MAX_JOURNAL_BYTES:
            return None
        tail += len(entry).to_bytes(_LENGTH_BYTES) + entry
    return tail


def without_journal(tail: Tail) -> Tail:
    """Return a tail with its journal removed."""
    if type(tail) is not bytes:
        return tail
    return () if tail.startswith(_EMPTY) else tail[: _HEADER.size]
