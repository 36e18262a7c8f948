"""Routes the requests of all clients to the processes of an island on Ray."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from typing_extensions import override

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.event_loop import in_thread, set_outcome
from paxos_ray.client.interfaces import CallFailed, Link, NoAnswer, ProcessEnded, RemoteCall
from paxos_ray.embedding.command_calls import Request
from paxos_ray.embedding.gateway_calls import (
    CITIZEN_METHODS,
    COORDINATOR_QUERIES,
    KEEP_PIECE,
    LISTS,
    RELAY_METHODS,
    GatewayWelcome,
)
from paxos_ray.gateway.relay_calls import RelayCalls
from paxos_ray.gateway.upstream import Channel
from paxos_ray.local.server import Done, outcome_of
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.retry import Deadline, spawn
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.requests import COORDINATOR_ENTRY, REQUEST, parse_request

MAX_THREADS = 256
"""How many calls may wait in threads, for the coordinator or a large value. Others queue."""

_QUERY_TIMEOUT_S = 15.0
_PIECE_TIMEOUT_S = 20.0  # less than the client waits, so one silent voter does not fail the others
_LIST_TIMEOUT_S = 4.0


class RayChannel(Channel):
    """The channel to one incarnation of an island, which all connections share."""

    def __init__(self, link: Link) -> None:
        credentials = link.credentials
        self.welcome = GatewayWelcome(credentials.root, credentials.secret, PYTHON)
        self.closed = asyncio.get_running_loop().create_future()
        self.ended: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
        """Done with the reason once the island has been shut down or replaced."""
        self.relay = RelayCalls(link, lambda error: set_outcome(self.ended, error, None))
        self._link = link
        self._citizens = CitizenDirectory(link)
        self._threads = asyncio.Semaphore(MAX_THREADS)
        self._lists: dict[str, asyncio.Task[tuple[Any, Exception | None]]] = {}

    @override
    def send(self, request: Request, done: Done) -> None:
        method, arguments, target = request
        if method in RELAY_METHODS:
            self.relay.ask(method, arguments, done)
        elif method == KEEP_PIECE:
            self._in_thread(done, self._keep, *arguments)
        elif method in ("has_value", "read_piece"):
            self._in_thread(done, self._ask_store, method, target, *arguments)
        elif target is not None and method in CITIZEN_METHODS:
            self._citizens.ask(target, method, arguments, partial(self._on_citizen, target, done))
        elif target is not None:
            self._link.hosts.ask(target, method, arguments, done)
        elif method in LISTS:
            self._list(method, done)
        elif method in COORDINATOR_QUERIES or method == REQUEST:
            self._in_thread(partial(self._on_coordinator, done), self._query, method, *arguments)
        else:  # on Ray, sessions need no adoption, and every group has hosts
            if method == "supervise":
                self._link.hosts.supervise()
            done(None, None)

    @override
    def close(self) -> None:
        pass

    def _on_citizen(self, id: str, done: Done, result: Any, error: Exception | None) -> None:
        if isinstance(error, ProcessEnded):  # a stored citizen returns with the same ID
            self._citizens.forget(id)
        done(result, error)

    def _on_coordinator(self, done: Done, result: Any, error: Exception | None) -> None:
        done(result, error and self.relay.for_client(error))

    def _in_thread(self, done: Done, call: Callable[..., Any], *arguments: Any) -> None:
        async def run() -> tuple[Any, Exception | None]:
            async with self._threads:
                return await in_thread(outcome_of, call, *arguments)

        spawn(_forward(run(), done))

    def _list(self, method: str, done: Done) -> None:
        """Share one lookup among all callers, since it blocks while Ray's head is down."""
        lookup = self._lists.get(method)
        if lookup is None or lookup.done():
            lookup = self._lists[method] = spawn(in_thread(outcome_of, self._look_up, method))
        limited = asyncio.wait_for(asyncio.shield(lookup), _LIST_TIMEOUT_S)
        spawn(_forward(limited, partial(self._on_coordinator, done)))

    # -- in threads ---------------------------------------------------------------------------

    def _look_up(self, method: str) -> Any:
        if method == "voters":
            return self._link.value_stores.voters(_LIST_TIMEOUT_S)
        if method == "citizens":
            return self._link.citizens()
        roster = self._link.roster()
        return None if roster is None else tuple(roster)

    def _query(self, method: str, *arguments: Any) -> Any:
        if method != REQUEST:
            survey_s = arguments[-1] if method == "survey" else 0.0
            return self._link.query(method, *arguments).wait(_QUERY_TIMEOUT_S + survey_s)
        request = parse_request(*arguments)
        if request.entry != COORDINATOR_ENTRY:
            raise InvalidArgument(
                f"island {self._link.island!r} runs on Ray, so a gateway cannot copy its state: "
                "make the backup on a node of the cluster"
            )
        return self._link.query(request).wait(_QUERY_TIMEOUT_S)

    def _keep(self, ids: Sequence[str], content: Content, number: int, piece: bytes) -> Any:
        calls = self._link.value_stores.keep(ids, content, number, piece)
        deadline = Deadline(_PIECE_TIMEOUT_S)
        return {id: outcome_of(call.wait, deadline.left_s()) for id, call in calls.items()}

    def _ask_store(self, method: str, id: str, content: Content, *number: int) -> Any:
        stores = self._link.value_stores
        ask: Callable[..., RemoteCall] = stores.has if method == "has_value" else stores.read
        return ask(id, content, *number).wait(_PIECE_TIMEOUT_S + content.verify_s)


async def _forward(work: Awaitable[tuple[Any, Exception | None]], done: Done) -> None:
    try:
        result, error = await work
    except TimeoutError:
        done(None, NoAnswer("no answer"))
    except RuntimeError as failure:  # no thread can be started
        done(None, CallFailed(str(failure)))
    else:
        done(result, error)
