"""The source files of a group's deployments. Part of `ActorStore`.

Pieces are reference counted: each is removed when no deployment or other piece refers to it. The
store therefore never holds a piece without all of its descendants.
"""

from paxos_ray.machines.actors.schema.source_rows import Piece, children_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.errors import AlreadyDeployed


class Sources:
    """The pieces of the current, the previous and the kept deployments."""

    def __init__(self, tables: Tables) -> None:
        self._pieces = tables.source_pieces
        self._uses = tables.source_uses

    def retain(self, root: str, uploads: Uploads, group: str) -> None:
        """Retain a source for another deployment, taking new pieces from the group's uploads.

        If a piece is missing, raises `AlreadyDeployed` and changes nothing.
        """
        new: dict[str, Piece] = {}
        pending = [root]
        while pending:
            digest = pending.pop()
            if digest in new or digest in self._uses:
                continue
            piece = uploads.get(group, digest)
            if piece is None:
                raise AlreadyDeployed("the island lacks some files of this deployment: repeat it")
            new[digest] = piece
            pending += children_of(piece)
        uploads.remove(group, list(new))
        self._count(root, 1)
        for digest, piece in new.items():
            self._pieces.put(digest, piece)
            for child in children_of(piece):
                self._count(child, 1)

    def release(self, root: str) -> None:
        """Undo one `retain` and remove the pieces that are no longer needed."""
        pending = [root]
        while pending:
            digest = pending.pop()
            uses = self._count(digest, -1)
            piece = None if uses > 0 else self._pieces.pop(digest)
            if piece is not None:
                pending += children_of(piece)

    def _count(self, digest: str, change: int) -> int:
        (before,) = self._uses.pop(digest) or (0,)
        if before + change > 0:
            self._uses.put(digest, (before + change,))
        return before + change
