"""Routes the requests of all clients to the processes of an island on Ray."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, NamedTuple, override

from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.event_loop import in_thread, set_outcome
from paxos_ray.client.interfaces import (
    CallFailed,
    ConnectionLost,
    Link,
    NoAnswer,
    ProcessEnded,
    ProcessLost,
    RemoteCall,
)
from paxos_ray.client.leader_calls import TRANSFER_S
from paxos_ray.core.patience import STRETCH_BYTES
from paxos_ray.embedding.command_calls import GatewayWelcome, Request
from paxos_ray.gateway.upstream import Channel
from paxos_ray.local.server import Done, outcome_of
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.retry import Deadline, spawn, within
from paxos_ray.transport.ray_internals import session_name
from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call, Receiver, Routes
from paxos_ray.wire.errors import RELAY_RESTARTING, InvalidArgument, NoQuorum, NotAdmitted
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.requests import COORDINATOR_ENTRY, REQUEST, parse_request

MAX_THREADS = 256
"""How many calls may wait in threads, for the coordinator or a large value. Others queue."""

_QUERY_TIMEOUT_S = 15.0
_PIECE_TIMEOUT_S = 20.0  # less than the client waits, so one silent voter does not fail the others
_LIST_TIMEOUT_S = 4.0

CHECK_INTERVAL_S = 0.05


class _Call(NamedTuple):
    done: Done
    due: float  # when its data should have arrived, in the loop's time


class RelayCalls:
    """Forwards writes and linearizable reads to the relay of an island on Ray.

    A client on a node chooses its relay itself (see `client.retries`). A gateway does that for all
    its clients. After a failover, it fails the calls in flight, and their clients resend them.
    `on_end` is told why the island is gone.
    """

    def __init__(self, link: Link, on_end: Callable[[Exception], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self.answered_at = self._loop.time()
        """When a relay last responded, even if only with an error."""
        self.succeeded_at = self.answered_at
        """When a call last succeeded, which takes a majority."""
        self._link = link
        self._on_end = on_end
        self._calls: dict[int, _Call] = {}
        self._numbers = count()
        self._following: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Keep the lines open and watch for a silent relay, until cancelled."""
        lines = spawn(self._link.keep_line(self._on_relay_lost))
        try:
            while (error := self._link.end()) is None:
                self._choose_relay(lost=False)
                await asyncio.sleep(CHECK_INTERVAL_S)
            self._on_end(error)
        finally:
            lines.cancel()

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call the current relay. See `RemoteProcess.ask`."""
        relay = self._link.relay
        number = next(self._numbers)
        transfer_s = TRANSFER_S * (len(arguments[0]) // STRETCH_BYTES) if arguments else 0.0
        self._calls[number] = _Call(done, self._loop.time() + transfer_s)

        def answered(result: Any, error: Exception | None) -> None:
            if not isinstance(error, CallFailed):
                self.answered_at = self._loop.time()
            if error is None:
                self.succeeded_at = self.answered_at
            if self._calls.pop(number, None) is None:
                return
            if error is not None:
                is_lost = isinstance(error, ProcessLost | NoQuorum)
                if relay is self._link.relay and (is_lost or RELAY_RESTARTING in str(error)):
                    self._choose_relay(lost=True, cause=error)
                error = self.for_client(error)
            done(result, error)

        relay.ask(method, arguments, answered)

    def for_client(self, error: Exception) -> Exception:
        """Handle a relay's error, and return the one to forward.

        A client would give up after some errors, although it can wait for the island to return.
        """
        if not isinstance(error, ProcessEnded | NotAdmitted):
            return error
        if self._following is None or self._following.done():
            self._following = spawn(self._follow())
        return ProcessLost(str(error))

    async def _follow(self) -> None:
        if (error := await in_thread(self._link.follow)) is not None:
            self._on_end(error)

    def _on_relay_lost(self) -> None:
        if self._calls:
            self._choose_relay(lost=True)

    def _choose_relay(self, lost: bool, cause: Exception | None = None) -> None:
        silent_s = 0.0
        if self._calls:
            silent_s = self._loop.time() - next(iter(self._calls.values())).due
        if self._link.fail_over(max(0.0, silent_s), lost):
            abandoned = list(self._calls.values())
            self._calls.clear()
            # Each client must see `NoQuorum` itself, in order to back off and tell its callers.
            if not isinstance(cause, NoQuorum):
                cause = ConnectionLost("the gateway has switched to another relay")
            for call in abandoned:
                call.done(None, cause)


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
