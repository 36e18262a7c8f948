"""The server interface that an in-process island offers its clients and hosts."""

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Any, override

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import NoAnswer, RemoteCall, ValueStores
from paxos_ray.retry import spawn
from paxos_ray.system.process_changes import Hold
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Method
from paxos_ray.wire.requests import Handlers, parse_request
from paxos_ray.wire.signing import NO_SECRET, Credentials

Done = Callable[[Any, Exception | None], None]
"""A callback that receives a call's result or error."""


class LocalCall(RemoteCall):
    """A call whose result arrives in `future`."""

    def __init__(self, future: Future[Any]) -> None:
        self._future = future

    @override
    def future(self) -> Future[Any]:
        return self._future

    @override
    def wait(self, timeout_s: float | None = None) -> Any:
        if not blocking.finishes(self._future, timeout_s):
            raise NoAnswer
        return self._future.result()


class CompletedCall(LocalCall):
    """A call that already has its result, or its error."""

    def __init__(self, result: Any, error: Exception | None = None) -> None:
        super().__init__(Future())
        settle(self._future, result, error)


def settle(future: Future[Any], result: Any, error: Exception | None) -> None:
    """Set a future's result or error, unless it was cancelled."""
    if future.set_running_or_notify_cancel():
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


def outcome_of(call: Callable[..., Any], *arguments: Any) -> tuple[Any, Exception | None]:
    """Call a function and return a (result, error) pair."""
    try:
        return call(*arguments), None
    except Exception as error:  # noqa: BLE001 - the caller gets it
        return None, error


class IslandEndpoint(ABC):
    """What a `LocalLink` calls: an island's server in this process, or a proxy for a remote one."""

    has_real_time = True
    """See `Link.has_real_time`."""

    credentials: Credentials = NO_SECRET
    value_stores: ValueStores

    def __init__(self, citizen_id: str) -> None:
        self.citizen_id = citizen_id
        self.id = os.urandom(8).hex()
        self.running = True
        self.clients: list[Client] = []
        """The island's clients, starting with the program's own."""

    @abstractmethod
    def end(self, island: str) -> Exception | None:
        """Return the error that calls raise if the island has stopped, or None."""

    @abstractmethod
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call a method from the event loop. `done` also runs in the loop."""

    @abstractmethod
    def call(self, method: str, arguments: tuple[Any, ...]) -> RemoteCall:
        """Call a method from any thread."""


class IslandServer(IslandEndpoint):
    """Acts as both the coordinator and the only citizen of an island.

    Subclasses implement the methods that `wire.calls` declares for those two, under the same names,
    and provide the request `handlers`.
    """

    immediate_methods: frozenset[Method[..., Any]] = frozenset()
    """The methods that are declared as blocking, but never block in this server."""

    handlers: Handlers

    def __init__(self, citizen_id: str) -> None:
        super().__init__(citizen_id)
        self.node = citizen_id
        """The address of the node where the hosts run."""
        self.hold = Hold()
        self.lifetime = ExitStack()
        """Undoes process-wide changes when the island shuts down."""

    @property
    @abstractmethod
    def now_ms(self) -> int:
        """The island's wall clock."""

    def request(self, name: str, fields: dict[str, Any]) -> Any:
        """Serve a request. See `calls.request`."""
        return self.handlers.answer(parse_request(name, fields))

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        call = getattr(self, method)

        async def wait() -> None:
            done(*await in_thread(outcome_of, call, *arguments))

        declared = calls.METHODS[method]
        if declared.blocks and declared not in self.immediate_methods:
            spawn(wait())
        else:
            asyncio.get_running_loop().call_soon(done, *outcome_of(call, *arguments))

    @override
    def call(self, method: str, arguments: tuple[Any, ...]) -> RemoteCall:
        return CompletedCall(*outcome_of(getattr(self, method), *arguments))
