"""Connects clients with an island in this process."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from typing_extensions import override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import Hosts, Link, References, RemoteProcess, ValueStores
from paxos_ray.retry import spawn
from paxos_ray.testing.local.large_values import CompletedCall
from paxos_ray.testing.local.server import CITIZEN, LocalServer
from paxos_ray.wire.errors import IslandShutDown
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.signing import NO_SECRET, Credentials

_WAITING = {"watch", "holders", "look"}
"""The methods that can block."""


class LocalProcess(RemoteProcess):
    """Calls the methods of the island's server."""

    credentials = NO_SECRET

    def __init__(self, server: LocalServer) -> None:
        self._server = server

    @override
    def ask(
        self, method: str, arguments: tuple[Any, ...], done: Callable[[Any, Exception | None], None]
    ) -> None:
        loop, call = asyncio.get_running_loop(), getattr(self._server, method)

        async def wait() -> None:
            done(*await in_thread(_outcome, call, arguments))

        if method in _WAITING:
            spawn(wait())
        else:
            loop.call_soon(done, *_outcome(call, arguments))

    def __getattr__(self, method: str) -> _Method:
        return _Method(getattr(self._server, method))


def _outcome(call: Callable[..., Any], arguments: tuple[Any, ...]) -> tuple[Any, Exception | None]:
    try:
        return call(*arguments), None
    except Exception as error:  # noqa: BLE001 - the caller gets it
        return None, error


class _Method:
    """A method that is called by `remote`."""

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call

    def remote(self, *arguments: Any) -> CompletedCall:
        return CompletedCall(*_outcome(self._call, arguments))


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
    def warn_of_nested(
        self, what: str, packed: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        pass

    @override
    def place(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        return None


class LocalLink(Link):
    """The link to an island in this process. Its server is both coordinator and citizen."""

    references = NoReferences()
    credentials: Credentials = NO_SECRET

    def __init__(self, island: str, server: LocalServer, hosts: Hosts) -> None:
        self.island = island
        self._hosts = hosts
        self.known = threading.Event()
        self.known.set()
        self._server = server
        self._process = LocalProcess(server)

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
        return None if self._server.running else IslandShutDown(f"island {self.island!r} has ended")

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
    def fail_over(self, silent_s: float, lost: bool) -> bool:
        return False

    @override
    async def keep_line(self, lost: Callable[[], None]) -> None:
        pass

    @override
    def roster(self) -> ReplicaRoster | None:
        return ReplicaRoster(1, (CITIZEN,))

    @override
    def citizens(self) -> tuple[str, ...]:
        return (CITIZEN,)

    @override
    def citizen(self, id: str) -> Any | None:
        return self.coordinator

    @override
    def is_idle(self) -> bool:
        return False

    @override
    def pinned(self) -> LocalLink:
        return self

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        _servers[self._server.id] = self._server
        return local_client, (self.island, self._server.id)


_servers: WeakValueDictionary[str, LocalServer] = WeakValueDictionary()


def local_client(island: str, id: str) -> Client:
    """A client for a handle that is unpickled, such as one in the state of a deployed object."""
    if id not in _servers:
        raise TypeError(f"island {island!r} exists only in the process of its test")
    return _servers[id].clients[0]
