"""Uploaded source pieces that are waiting to be deployed.

They belong to the replica rather than a store, because a group does not exist until its first
deployment. They count toward the quota once a deployment moves them into its store.
"""

from typing import Any, Final

from paxos_ray.machines.actors.schema.source_rows import Piece, UploadedPiece
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import Table, span

KEEP_UPLOADS_MS: Final = 600_000
"""A group's pieces are dropped this long after the last one has arrived."""


class Uploads:
    """The uploaded pieces of all groups."""

    def __init__(self) -> None:
        self._pieces: Table[tuple[str, str], Piece] = Table(Piece)  # keyed by group and digest
        self.deadlines: dict[str, int] = {}
        """The stamp at which the pieces of a group are dropped, for each group that has any."""

    def add(self, group: str, piece: UploadedPiece, stamp: int) -> None:
        """Keep a piece for a deployment of this group."""
        self._pieces.put((group, piece.digest), Piece(piece.children, piece.data))
        self.deadlines[group] = stamp + KEEP_UPLOADS_MS

    def get(self, group: str, digest: str) -> Piece | None:
        """Return the piece with this digest if it was uploaded for the group."""
        return self._pieces.get((group, digest))

    def remove(self, group: str, digests: list[str]) -> None:
        """Drop only the given pieces. Others may belong to another program's deployment."""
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
        """Return the uploads for the replica's snapshot.

        Snapshots at earlier feature levels must omit this key.
        """
        if not self.deadlines:
            return {}
        return {"uploads": (sorted(self.deadlines.items()), self._pieces.frozen())}

    def load(self, snapshot: Any) -> None:
        """Fill a new object from the replica's snapshot."""
        if "uploads" in snapshot:
            deadlines, pieces = snapshot["uploads"]
            self.deadlines = {group: natural(stamp) for group, stamp in deadlines}
            self._pieces.load(pieces)
