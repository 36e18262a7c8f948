"""Connects clients to an in-process island."""

import threading
from collections.abc import Callable
from typing import Any, NamedTuple, override
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import (
    Hosts,
    Link,
    References,
    RemoteCall,
    RemoteProcess,
    ValueStores,
)
from paxos_ray.core.position import Position
from paxos_ray.local.server import Done, IslandEndpoint
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.requests import Request
from paxos_ray.wire.signing import Credentials


class LocalProcess(RemoteProcess):
    """Calls the methods of the island's server."""

    def __init__(self, server: IslandEndpoint) -> None:
        self._server = server
        self.credentials = server.credentials

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self._server.ask(method, arguments, done)

    def request(self, request: Request[Any]) -> RemoteCall:
        """Send a request, from any thread."""
        return self._server.call(*calls.request(*request.plain()))

    def __getattr__(self, method: str) -> _Method:
        return _Method(self._server, method)


class _Method(NamedTuple):
    """A server method that is called through `remote`."""

    server: IslandEndpoint
    name: str

    def remote(self, *arguments: Any) -> RemoteCall:
        return self.server.call(self.name, arguments)


class NoReferences(References):
    """Without Ray, no argument is a reference."""

    advice = ""

    @override
    def among(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        return False

    @override
    def resolved(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return args, kwargs

    @override
    async def resolved_async(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return args, kwargs

    @override
    def check_shareable(self, what: str, packed: bytes) -> None:
        pass

    @override
    def place(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        return None


class LocalLink(Link):
    """The link to an island in this process. Its server is both coordinator and citizen."""

    references: References = NoReferences()

    def __init__(self, island: str, server: IslandEndpoint, hosts: Hosts) -> None:
        self.island = island
        self._hosts = hosts
        self.known = threading.Event()
        self.known.set()
        self.has_real_time = server.has_real_time
        self._server = server
        self._process = LocalProcess(server)

    @property
    @override
    def credentials(self) -> Credentials:
        return self._server.credentials

    @property
    @override
    def value_stores(self) -> ValueStores:
        return self._server.value_stores

    @property
    @override
    def hosts(self) -> Hosts:
        return self._hosts

    @property
    @override
    def coordinator(self) -> Any:
        return self._process

    relay = coordinator

    @override
    def end(self) -> Exception | None:
        return self._server.end(self.island)

    @override
    def check(self) -> None:
        error = self.end()
        if error is not None:
            raise error

    @override
    def identify(self) -> Exception | None:
        return self.end()

    @override
    def follow(self) -> Exception | None:
        return self.end()

    @override
    def switch_to(self, coordinator: Any, root: str) -> Exception | None:
        return self.end()

    @override
    def query(self, query: Call[Any] | Request[Any]) -> Any:
        if isinstance(query, Call):
            return self._server.call(*query)
        return self.coordinator.request(query)

    @override
    async def ask_deputy(self, call: Call[Any], limit_s: float) -> None:
        return None

    @override
    def fail_over(self, silent_s: float, lost: bool) -> bool:
        return False

    @override
    async def keep_line(self, lost: Callable[[], None]) -> None:
        pass

    @override
    def roster(self) -> ReplicaRoster | None:
        return ReplicaRoster(1, (self._server.citizen_id,))

    @override
    def citizens(self) -> tuple[str, ...]:
        return (self._server.citizen_id,)

    @override
    def citizen(self, id: str) -> Any | None:
        return self.coordinator

    @override
    def is_idle(self) -> bool:
        return False

    @override
    def report_session(self, session: Position | None) -> None:
        pass

    @override
    def defer_until_line(self, callback: Callable[[], None]) -> bool:
        return False

    @override
    def relayed_citizen(self, id: str) -> None:
        return None

    @override
    def pinned(self) -> LocalLink:
        return self

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        _servers[self._server.id] = self._server
        return local_client, (self.island, self._server.id)


_servers: WeakValueDictionary[str, IslandEndpoint] = WeakValueDictionary()


def local_client(island: str, id: str) -> Client:
    """Return the client for an unpickled handle, such as one in an object's state."""
    if id not in _servers:
        raise TypeError(
            f"island {island!r} exists only in the process that ran its test or called `embed`"
        )
    return _servers[id].clients[0]
