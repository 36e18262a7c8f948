"""Lets a client call the citizens behind a gateway, of which there may be several."""

import asyncio
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, cast, override

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import CallFailed, RemoteCall, ValueStores
from paxos_ray.embedding.command_calls import Request
from paxos_ray.local.server import (
    CompletedCall,
    Done,
    IslandEndpoint,
    LocalCall,
    outcome_of,
    settle,
)
from paxos_ray.remote_clients.attached_proxy import ClientLink
from paxos_ray.remote_clients.island_proxy import IslandProxy
from paxos_ray.retry import spawn
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.large_values import Content, parts_of
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.requests import ArchiveValue, ReadValueParts

MAX_UPLOADS = 8
"""How many pieces are sent at a time, which is half of what a gateway takes from one client.

A frozen voter stalls them. If they filled the connection, the client could not renew its locks.
"""

_LIST_TIMEOUT_S = 5.0


class _Citizen(NamedTuple):
    proxy: IslandProxy
    id: str

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self.proxy.send(Request(method, arguments, self.id), done)


class GatewayLink(ClientLink):
    """The link to an island behind a gateway, which chooses the relay itself."""

    @override
    def roster(self) -> ReplicaRoster | None:
        fields = _list(self._server, calls.roster(), _LIST_TIMEOUT_S)
        return None if fields is None else ReplicaRoster(*fields)

    @override
    def citizens(self) -> tuple[str, ...]:
        return _list(self._server, calls.citizens(), _LIST_TIMEOUT_S) or ()

    @override
    def citizen(self, id: str) -> _Citizen:
        return _Citizen(cast(IslandProxy, self._server), id)


_PIECE_TIMEOUT_S = 30.0


class GatewayValueStores(ValueStores):
    """Transfers large values through a gateway. Each piece is uploaded once for all voters."""

    def __init__(self, proxy: IslandProxy) -> None:
        self._proxy = proxy
        self._uploads = asyncio.Semaphore(MAX_UPLOADS)

    @override
    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        return _list(self._proxy, calls.voters(), limit_s) or ((), ())

    @override
    def keep(
        self, ids: Sequence[str], content: Content, number: int, piece: bytes
    ) -> dict[str, RemoteCall]:
        request = Request.of(calls.keep_piece_on(tuple(ids), content, number, piece))
        futures: dict[str, Future[Any]] = {id: Future() for id in ids}
        shared_loop().call_soon_threadsafe(spawn, self._upload(request, futures))
        return {id: LocalCall(future) for id, future in futures.items()}

    @override
    def has(self, id: str, content: Content) -> RemoteCall:
        return self._proxy.start(Request.of(calls.has_value(content), id))

    @override
    def read(self, id: str, content: Content, number: int) -> RemoteCall:
        return self._proxy.start(Request.of(calls.read_piece(content, number), id))

    @override
    def ask(self, id: str, request: ReadValueParts | ArchiveValue) -> RemoteCall:
        # A gateway forwards no requests to citizens on Ray, so this waits for whole pieces.
        assert isinstance(request, ReadValueParts), "only hosts archive, and they use no gateway"
        content = Content(*request.content)

        def read(number: int) -> bytes:
            piece: bytes | None = self.read(id, content, number).wait(_PIECE_TIMEOUT_S)
            if piece is None:
                raise CallFailed(f"citizen {id} does not have the value")
            return piece

        return CompletedCall(*outcome_of(parts_of, content, request.spans, read))

    async def _upload(self, request: Request, futures: dict[str, Future[Any]]) -> None:
        try:
            async with self._uploads:
                outcomes = await asyncio.wrap_future(self._proxy.start(request).future())
        except Exception as error:  # noqa: BLE001 - passed to the caller
            outcomes = dict.fromkeys(futures, (None, error))
        for id, future in futures.items():
            settle(future, *outcomes[id])


def _list[R](proxy: IslandEndpoint, call: Call[R], limit_s: float) -> R | None:
    """Ask the gateway for a list of citizens. Returns None if there is no response."""
    try:
        return cast(R, proxy.call(*call).wait(limit_s))
    except CallFailed, PaxosError:  # the callers then notice that their client is closed
        return None
