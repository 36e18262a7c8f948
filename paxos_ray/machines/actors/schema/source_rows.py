"""The rows for the files of an application.

A *source* is a tree of *pieces*. Each is named by a digest, and the source by that of its root.
Citizens only follow the children of pieces; `durable.source.pieces` knows what their data means.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

DIGEST_BYTES: Final = 32


class Piece(NamedTuple):
    """The joined digests of a piece's `children`, and its own `data`, which the island has
    compressed."""

    children: bytes
    data: bytes


class UploadedPiece(NamedTuple):
    """A `Piece` with its digest."""

    digest: str
    children: bytes
    data: bytes


def children_of(piece: Piece) -> list[str]:
    """The digests of a piece's children, in hex."""
    return piece.children.hex(" ", DIGEST_BYTES).split()


def root_of(deployment: Mapping[str, Any]) -> str | None:
    """The digest of a deployment's source; None if its code is pickled."""
    match deployment:
        case {"source": dict(records), "fingerprint": str(fingerprint)}:
            match records.get(fingerprint):
                case str(digest), *_:
                    return digest
    return None
