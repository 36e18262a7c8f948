"""Rows for an application's source files.

A *source* is a tree of *pieces*. Each piece is identified by a digest, and the source by its root's
digest. Citizens only follow the child references. `durable.source.pieces` interprets the data.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

DIGEST_BYTES: Final = 32


class Piece(NamedTuple):
    """The concatenated digests of a piece's `children`, and its compressed `data`."""

    children: bytes
    data: bytes


class UploadedPiece(NamedTuple):
    """A `Piece` with its digest."""

    digest: str
    children: bytes
    data: bytes


def children_of(piece: Piece) -> list[str]:
    """Return the hex digests of a piece's children."""
    return piece.children.hex(" ", DIGEST_BYTES).split()


def root_of(deployment: Mapping[str, Any]) -> str | None:
    """Return the digest of a deployment's source, or None if its code is pickled."""
    match deployment:
        case {"source": dict(records), "fingerprint": str(fingerprint)}:
            match records.get(fingerprint):
                case str(digest), *_:
                    return digest
    return None
