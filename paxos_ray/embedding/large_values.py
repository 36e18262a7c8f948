"""The large values of an embedded island, which its citizen keeps in files."""

from collections.abc import Sequence
from typing import override

from paxos_ray.client.interfaces import RemoteCall, ValueStores
from paxos_ray.local.server import IslandEndpoint
from paxos_ray.wire import calls
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.requests import ArchiveValue, ReadValueParts


class CitizenValueStores(ValueStores):
    """Accesses large values through an island's server."""

    def __init__(self, server: IslandEndpoint) -> None:
        self._server = server

    @override
    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        ids = (self._server.citizen_id,)
        return ids, ids

    @override
    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        return {id: self._server.call(*calls.keep_piece(content, number, piece)) for id in ids}

    @override
    def has(self, id: str, content: Content) -> RemoteCall:
        return self._server.call(*calls.has_value(content))

    @override
    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        return self._server.call(*calls.read_piece(content, number))

    @override
    def ask(self, id: str, request: ReadValueParts | ArchiveValue) -> RemoteCall:
        return self._server.call(*calls.request(*request.plain()))
