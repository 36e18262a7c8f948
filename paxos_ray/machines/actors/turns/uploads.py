"""The pieces of sources that wait for their deployments.

They belong to the replica and not to a store, since a group exists only from its first deployment
on. They count towards the quota once a deployment has moved them into its store.
"""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.machines.actors.schema.source_rows import Piece, UploadedPiece
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import Table, span

KEEP_UPLOADS_MS: Final = 600_000
"""A group's pieces are dropped this long after the last one has arrived."""


class Uploads:
    """The uploaded pieces of all groups."""

    __slots__ = ("_pieces", "deadlines")

    def __init__(self) -> None:
        self._pieces: Table[tuple[str, str], Piece] = Table(Piece)  # by group and digest
        self.deadlines: dict[str, int] = {}
        """The stamp at which the pieces of a group are dropped, for each group that has any."""

    def add(self, group: str, piece: UploadedPiece, stamp: int) -> None:
        """Keep a piece for a deployment of this group."""
        self._pieces.put((group, piece.digest), Piece(piece.children, piece.data))
        self.deadlines[group] = stamp + KEEP_UPLOADS_MS

    def get(self, group: str, digest: str) -> Piece | None:
        """The piece with this digest, if it was uploaded for the group."""
        return self._pieces.get((group, digest))

    def remove(self, group: str, digests: list[str]) -> None:
        """Drop these pieces. The others may belong to the deployment of another program."""
        for digest in digests:
            self._pieces.pop((group, digest))
        if not any(self._pieces.items(*span(group))):
            self.deadlines.pop(group, None)

    def expire(self, stamp: int) -> None:
        """Drop the uploads that were abandoned."""
        for group, deadline in list(self.deadlines.items()):
            if deadline <= stamp:
                self._pieces.clear(*span(group))
                del self.deadlines[group]

    def snapshot(self) -> dict[str, Any]:
        """The uploads' part of the replica's snapshot. Those of earlier feature levels must not
        have it."""
        if not self.deadlines:
            return {}
        return {"uploads": (sorted(self.deadlines.items()), self._pieces.frozen())}

    def load(self, snapshot: Any) -> None:
        """Fill a new object from the replica's snapshot."""
        if "uploads" in snapshot:
            deadlines, pieces = snapshot["uploads"]
            self.deadlines = {group: natural(stamp) for group, stamp in deadlines}
            self._pieces.load(pieces)
