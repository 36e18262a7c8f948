"""Store operations that read deployed source files."""

from paxos_ray.machines.actors.methods.answer_size import LOAD_BYTES, take
from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.schema.rows import Plain, plain
from paxos_ray.machines.actors.schema.source_rows import Piece
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import query, since
from paxos_ray.machines.values.argument_kinds import TEXT, list_of


class SourceMethods(StoreBase):
    """`ActorStore` mixin for source files."""

    __slots__ = ()

    @since(Feature.SOURCE)
    @query(digests=list_of(TEXT))
    def missing_pieces(self, digests: list[str]) -> list[str]:
        """Return the digests whose pieces are missing from the store."""
        return [digest for digest in digests if digest not in self._tables.source_uses]

    @since(Feature.SOURCE)
    @query(digests=list_of(TEXT))
    def pieces(self, digests: list[str]) -> list[Plain[Piece]]:
        """Return the `Piece` for each digest in order, stopping at `LOAD_BYTES`."""
        pieces, _, _ = take(map(self._piece, digests), _size_of, LOAD_BYTES)
        return plain(pieces)

    def _piece(self, digest: str) -> Piece:
        piece = self._tables.source_pieces.get(digest)
        if piece is None:
            raise UnknownObject(
                f"the actors {self.name!r} no longer have the files of this version"
            )
        return piece


def _size_of(piece: Piece) -> int:
    return len(piece.children) + len(piece.data)
