"""The large values of an island in this process."""

from collections.abc import Sequence
from typing import override

from paxos_ray.client.interfaces import RemoteCall, ValueStores
from paxos_ray.local.server import CompletedCall
from paxos_ray.wire.large_values import Content, parts_of
from paxos_ray.wire.requests import ArchiveValue, ReadValueParts


class LocalValueStores(ValueStores):
    """Holds large values in memory. Only packs are ever deleted."""

    def __init__(self, citizen: str) -> None:
        self._citizens = (citizen,)
        self._pieces: dict[str, dict[int, bytes]] = {}

    @override
    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        return self._citizens, self._citizens

    @override
    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        self._pieces.setdefault(content.id, {})[number] = piece
        return {id: self.has(id, content) for id in ids}

    @override
    def has(self, id: str, content: Content) -> RemoteCall:
        return CompletedCall(len(self._pieces.get(content.id, ())) == content.pieces)

    @override
    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        return CompletedCall(self._pieces.get(content.id, {}).get(number))

    @override
    def ask(self, id: str, request: ReadValueParts | ArchiveValue) -> RemoteCall:
        if isinstance(request, ArchiveValue):
            return CompletedCall(ArchiveValue.NO_ARCHIVE)
        content = Content(*request.content)
        pieces = self._pieces.get(content.id)
        return CompletedCall(parts_of(content, request.spans, pieces.__getitem__) if pieces else [])

    def delete(self, digest: str) -> None:
        """Delete a value."""
        self._pieces.pop(digest, None)
