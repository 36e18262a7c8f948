"""Routes the requests of all clients to the processes of an island on Ray."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, override

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.event_loop import in_thread, set_outcome
from paxos_ray.client.interfaces import CallFailed, Link, NoAnswer, ProcessEnded, RemoteCall
from paxos_ray.embedding.command_calls import Request
from paxos_ray.embedding.gateway_calls import GatewayWelcome
from paxos_ray.gateway.relay_calls import RelayCalls
from paxos_ray.gateway.upstream import Channel
from paxos_ray.local.server import Done, outcome_of
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.retry import Deadline, spawn, within
from paxos_ray.transport.ray_internals import session_name
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call, Receiver, Routes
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
        self.welcome = GatewayWelcome(
            credentials.root, credentials.secret, PYTHON, ray_session=session_name()
        )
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
        call, target = request.call, request.host
        receiver = calls.METHODS[call.method].receiver
        if receiver is Receiver.RELAY:
            self.relay.ask(*call, done)
        elif receiver is Receiver.VALUE_STORE:
            self._in_thread(done, lambda: self._ask_stores(call, target or ""))
        elif target is not None and receiver is Receiver.CITIZEN:
            self._citizens.ask(target, call, partial(self._on_citizen, target, done))
        elif target is not None:
            self._link.hosts.ask(target, *call, done)
        elif receiver is Receiver.GATEWAY:
            self._list(call, done)
        elif receiver is Receiver.COORDINATOR:
            self._in_thread(partial(self._on_coordinator, done), lambda: self._query(call))
        else:  # on Ray, sessions need no adoption, and every group has hosts
            if call.method == calls.supervise.name:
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

    def _in_thread(self, done: Done, work: Callable[[], object]) -> None:
        async def run() -> tuple[Any, Exception | None]:
            async with self._threads:
                return await in_thread(outcome_of, work)

        spawn(_forward(run(), done))

    def _list(self, call: Call[Any], done: Done) -> None:
        """Share one lookup among all callers, since it blocks while Ray's head is down."""
        lookup = self._lists.get(call.method)
        if lookup is None or lookup.done():
            lookup = self._lists[call.method] = spawn(in_thread(outcome_of, self._look_up, call))
        limited = within(asyncio.shield(lookup), _LIST_TIMEOUT_S)
        spawn(_forward(limited, partial(self._on_coordinator, done)))

    # -- in threads ---------------------------------------------------------------------------

    def _look_up(self, call: Call[Any]) -> Any:
        link = self._link
        return Routes(
            calls.voters.route(lambda: link.value_stores.voters(_LIST_TIMEOUT_S)),
            calls.citizens.route(link.citizens),
            calls.roster.route(lambda: None if (found := link.roster()) is None else tuple(found)),
        ).serve(call)

    def _query(self, call: Call[Any]) -> Any:
        if call.method != REQUEST:
            survey_s = call.arguments[-1] if call.method == calls.survey.name else 0.0
            return self._link.query(call).wait(_QUERY_TIMEOUT_S + survey_s)
        request = parse_request(*call.arguments)
        if request.entry != COORDINATOR_ENTRY:
            raise InvalidArgument(
                f"island {self._link.island!r} runs on Ray, so a gateway cannot copy its state: "
                "make the backup on a node of the cluster"
            )
        return self._link.query(request).wait(_QUERY_TIMEOUT_S)

    def _ask_stores(self, call: Call[Any], id: str) -> Any:
        stores = self._link.value_stores

        def result_of(pending: RemoteCall, content: Content) -> Any:
            return pending.wait(_PIECE_TIMEOUT_S + content.verify_s)

        return Routes(
            calls.keep_piece_on.route(self._keep),
            calls.has_value.route(lambda content: result_of(stores.has(id, content), content)),
            calls.read_piece.route(
                lambda content, number: result_of(stores.read(id, content, number), content)
            ),
        ).serve(call)

    def _keep(self, ids: Sequence[str], content: Content, number: int, piece: bytes) -> Any:
        sent = self._link.value_stores.keep(ids, content, number, piece)
        deadline = Deadline(_PIECE_TIMEOUT_S)
        return {id: outcome_of(pending.wait, deadline.left_s()) for id, pending in sent.items()}


async def _forward(work: Awaitable[tuple[Any, Exception | None]], done: Done) -> None:
    try:
        result, error = await work
    except TimeoutError:
        done(None, NoAnswer("no answer"))
    except RuntimeError as failure:  # no thread can be started
        done(None, CallFailed(str(failure)))
    else:
        done(result, error)
