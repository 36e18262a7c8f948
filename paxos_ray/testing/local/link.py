"""Connects clients with an island in this process."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import ValueStores
from paxos_ray.testing.local.server import CITIZEN, Server
from paxos_ray.wire.errors import IslandShutDown
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.signing import NO_SECRET, Credentials

_WAITING = {"watch", "holders", "look"}
"""The methods that can wait for something."""


class LocalProcess:
    """Calls the methods of the island's server; see `client.interfaces.RemoteProcess`."""

    credentials = NO_SECRET

    def __init__(self, server: Server) -> None:
        self._server = server

    def ask(
        self, method: str, arguments: tuple[Any, ...], done: Callable[[Any, Exception | None], None]
    ) -> None:
        """See `client.interfaces.RemoteProcess`."""
        loop, call = asyncio.get_running_loop(), getattr(self._server, method)

        async def wait() -> None:
            done(*await in_thread(_outcome, call, arguments))

        if method in _WAITING:
            task = loop.create_task(wait())
            task.add_done_callback(lambda _: task)  # the loop does not keep it alive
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

    def remote(self, *arguments: Any) -> _Made:
        result, error = _outcome(self._call, arguments)
        made: Future[Any] = Future()
        if error is None:
            made.set_result(result)
        else:
            made.set_exception(error)
        return _Made(made)


class _Made:
    """See `client.interfaces.RemoteCall`. It has its result already."""

    def __init__(self, made: Future[Any]) -> None:
        self._made = made

    def future(self) -> Future[Any]:
        return self._made

    def wait(self, timeout_s: float | None = None) -> Any:
        return self._made.result(timeout_s)


class NoReferences:
    """Arguments are never references here; see `client.interfaces.References`."""

    advice = ""

    def among(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        """See `References`."""
        return False

    def resolved(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """See `References`."""
        return args, kwargs

    async def resolved_async(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """See `References`."""
        return args, kwargs

    def warn_of_nested(
        self, what: str, packed: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """See `References`."""

    def place(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        """See `References`."""
        return None


class LocalLink:
    """See `client.interfaces.Link`."""

    references = NoReferences()
    credentials: Credentials = NO_SECRET

    def __init__(self, island: str, server: Server) -> None:
        self.island = island
        self.known = threading.Event()
        self.known.set()
        self._server = server
        self.value_stores: ValueStores = server.value_stores
        self.coordinator: Any = LocalProcess(server)
        self.relay = self.coordinator

    def end(self) -> Exception | None:
        """See `Link`."""
        return None if self._server.runs else IslandShutDown(f"island {self.island!r} has ended")

    def check(self) -> None:
        """See `Link`."""
        error = self.end()
        if error is not None:
            raise error

    def identify(self) -> Exception | None:
        """See `Link`."""
        return self.end()

    def follow(self) -> Exception | None:
        """See `Link`."""
        return self.end()

    def switch_to(self, coordinator: Any, root: str) -> Exception | None:
        """See `Link`."""
        return self.end()

    def fail_over(self, silent_s: float, lost: bool) -> bool:
        """See `Link`."""
        return False

    async def keep_line(self, lost: Callable[[], None]) -> None:
        """See `Link`."""

    def roster(self) -> ReplicaRoster | None:
        """See `Link`."""
        return ReplicaRoster(1, (CITIZEN,))

    def citizens(self) -> tuple[str, ...]:
        """See `Link`."""
        return (CITIZEN,)

    def citizen(self, id: str) -> Any | None:
        """See `Link`."""
        return self.coordinator

    def is_idle(self) -> bool:
        """See `Link`."""
        return False

    def pinned(self) -> LocalLink:
        """See `Link`."""
        return self

    def pickled(self) -> tuple[Any, ...]:
        """See `Link`."""
        raise TypeError(f"island {self.island!r} is of this process: it cannot be pickled")
