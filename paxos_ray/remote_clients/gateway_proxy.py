"""A client's connection to one of an island's gateways."""

import asyncio
import os
import pickle
import random
import socket
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from functools import partial
from math import inf
from typing import Any, NamedTuple, cast, override

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import delaying_forks, in_thread, shared_loop
from paxos_ray.client.home import IslandId
from paxos_ray.client.interfaces import CallFailed, RemoteCall, ValueStores
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.embedding.command_calls import (
    ATTACH,
    CALL,
    ClientWelcome,
    GatewayWelcome,
    Request,
    lane_of,
)
from paxos_ray.embedding.owner_finder import introduce
from paxos_ray.lines.gateway_line import CONNECT_TIMEOUT_S, GatewayLine, connect_to_gateway
from paxos_ray.lines.line import Line
from paxos_ray.lines.tls import Trust
from paxos_ray.local.server import (
    CompletedCall,
    Done,
    IslandEndpoint,
    LocalCall,
    outcome_of,
    settle,
)
from paxos_ray.remote_clients.attached_proxy import (
    AttachedProxy,
    ClientLink,
    Target,
    outage_timeouts_s,
)
from paxos_ray.remote_clients.island_proxy import IslandProxy, on_response
from paxos_ray.remote_clients.remote_client import GatewayClient
from paxos_ray.retry import Backoff, Deadline, spawn
from paxos_ray.storage.owner import Owner
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.addresses import Endpoint, parse_gateway
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import (
    InvalidArgument,
    IslandReplaced,
    NotAdmitted,
    PaxosError,
    SecretNeeded,
    UnknownIsland,
    UpgradeNeeded,
)
from paxos_ray.wire.large_values import Content, parts_of
from paxos_ray.wire.messages import ReplicaRoster
from paxos_ray.wire.requests import ArchiveValue, ReadValueParts
from paxos_ray.wire.signing import NO_SECRET, SECRET_VARIABLE

RETRY_DELAYS_S = 0.05, 0.5
"""The backoff range after all addresses have failed."""

REJECTION_S = 5.0
"""How long calls fail after a first connection was rejected, before handles try again."""

GREETING_TIMEOUT_S = 5.0
"""How long a durable actor waits to learn whether a gateway serves its own island."""

MAX_UNKNOWN_S = 60.0
"""How long work that sends through a silent gateway is postponed, before that is rejected."""

_END_SESSION_TIMEOUT_S = 1.0

_NO_GREETING = (
    "the gateway at %s is not responding, so it counts as another island until it does. To reach "
    "their own island without a gateway, durable actors can use context().island"
)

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
    """The link to a gateway, which chooses the relay itself and may have several citizens."""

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


class _Candidate(NamedTuple):
    endpoint: Endpoint
    ip: str


class GatewayProxy(AttachedProxy):
    """Connects to any gateway at the target's URL that can reach the island.

    A rejection fails the calls only if no gateway has accepted this client yet. Later, it counts as
    an outage, so that one misconfigured gateway cannot end a working client's session.
    """

    _link_class = GatewayLink
    _client_class = GatewayClient
    client: GatewayClient

    def __init__(self, target: Target, unpickle: Callable[..., Client]) -> None:
        self._address = parse_gateway(target.location)
        self._trust = Trust(self._address.authority)
        self._backoff = Backoff(*RETRY_DELAYS_S)
        self._random = random.Random()  # the program may have seeded the global one
        self._last_used: _Candidate | None = None
        self._rejection = Deadline(None)
        self._welcome: GatewayWelcome | None = None  # the latest
        self._is_greeted = threading.Event()  # also set when waiting for that is futile
        self._patience: Deadline | None = Deadline(MAX_UNKNOWN_S)  # None while it is connected
        super().__init__(target, unpickle)
        self.value_stores = GatewayValueStores(self)

    @property
    @override
    def is_replaceable(self) -> bool:
        return self.is_orphan or (not self.running and self._rejection.expired)

    @override
    def end_session(self) -> None:
        if self._line is not None:
            self.client.leave_session(_END_SESSION_TIMEOUT_S)

    def serves(self, own: IslandId) -> bool | None:
        """Return whether the gateway serves this process's island `own`, or None if unknown."""
        # The gateway needs a moment to find a worker that has restarted within this process.
        is_unknown = self._welcome is None or self._welcome.worker_pid == os.getpid()
        may_block = asyncio._get_running_loop() is not self._loop  # noqa: SLF001 - it does not raise
        if is_unknown and may_block and not self._shows(own):
            limit_s = min(GREETING_TIMEOUT_S, outage_timeouts_s.get(self._target, inf))
            if not self._is_greeted.wait(limit_s):
                self._is_greeted.set()
                log.warning(_NO_GREETING, self.client.island_id.place)
        patience = self._patience  # read first, because a greeting may arrive at any moment
        may_respond = is_unknown and self.running and patience and not patience.expired
        return self._shows(own) or (None if may_respond else False)

    def _shows(self, own: IslandId) -> bool:
        """Return whether the latest welcome came from the running worker or cluster of `own`."""
        if (welcome := self._welcome) is None:
            return False
        if own.location:
            from paxos_ray.embedding.running import live_islands

            workers = (each for each in live_islands.copy() if each.has_started)
            ids = [each.worker_id for each in workers if each.client.island_id == own]
            return bool(welcome.history) and welcome.history[-1] in ids
        if not (welcome.ray_session and is_ray_connected()):
            return False
        from paxos_ray.transport.ray_internals import session_name

        return welcome.ray_session == session_name()

    @override
    def fail(self, error: Exception) -> None:
        super().fail(error)
        self._is_greeted.set()

    # -- in the event loop --------------------------------------------------------------------

    @override
    def send(self, request: Request, done: Done) -> None:
        line, lane = self._line, lane_of(request)
        if lane is None or not isinstance(line, GatewayLine) or not line.methods or self._error:
            super().send(request, done)
        else:
            line.call_in_lane(lane, CALL, pickle.dumps(tuple(request)), partial(on_response, done))

    @override
    async def _try_to_connect(self) -> Line | str:
        problems: dict[str, None] = {}  # an ordered set
        rejection: Exception | None = None
        for candidate in await self._resolve(problems):
            try:
                return await self._try_gateway(candidate)
            except IslandReplaced:
                raise
            except (InvalidArgument, NotAdmitted, UnknownIsland, UpgradeNeeded) as error:
                rejection = error
                problems[str(error)] = None
            except (OSError, CallFailed) as error:
                problems[f"{candidate.endpoint}: {error}"] = None
        if rejection is not None and self._last_used is None:
            self._rejection = Deadline(REJECTION_S)
            raise rejection
        return f"no gateway is serving island {self.name!r} ({'; '.join(problems)})"

    @override
    def _forget_owner(self) -> None:
        super()._forget_owner()
        if self.running:
            self._is_greeted.clear()
            self._patience = Deadline(MAX_UNKNOWN_S)

    @override
    async def _wait_to_retry(self) -> None:
        await asyncio.sleep(self._backoff.next_s() * self._random.uniform(0.5, 1.0))

    async def _resolve(self, problems: dict[str, None]) -> list[_Candidate]:
        """Look up all names again, and return their addresses in the order to try them."""
        candidates: set[_Candidate] = set()

        async def resolve(endpoint: Endpoint) -> None:
            try:
                async with asyncio.timeout(None if is_only else CONNECT_TIMEOUT_S):
                    found = await _look_up(endpoint)
            except OSError as error:
                why = error.strerror or "the lookup timed out"
                problems[f"the name {endpoint.host} cannot be resolved: {why}"] = None
            else:
                candidates.update(_Candidate(endpoint, str(address[0])) for *_, address in found)

        is_only = len(self._address.endpoints) == 1  # a slow lookup then delays no other
        await asyncio.gather(*map(resolve, self._address.endpoints))
        shuffled = self._random.sample(list(candidates), len(candidates))
        return sorted(shuffled, key=lambda candidate: candidate == self._last_used)

    async def _try_gateway(self, candidate: _Candidate) -> Line:
        credentials = self._target.credentials
        if not credentials.secret:
            raise SecretNeeded(
                f"a gateway needs its secret: pass secret= to attach, or set {SECRET_VARIABLE}; on "
                "the command line, `paxos-ray --secret-file FILE …`"
            )
        tls = self._trust.context() if self._address.uses_tls else None
        line = await connect_to_gateway(self.name, *candidate, credentials, tls)
        with ExitStack() as on_failure:
            on_failure.callback(line.close)
            if (fields := await introduce(line, ATTACH, NO_SECRET)) is None:
                raise TimeoutError("it did not respond")
            welcome = GatewayWelcome.parse(fields)
            if not welcome.has_secret:
                self.credentials = NO_SECRET.under(self.credentials.root)
            self._accept(
                Owner(pid=welcome.worker_pid, command=welcome.worker_command),
                ClientWelcome(welcome.root, "", welcome.history, welcome.follows_stop),
                f"at {candidate.endpoint}",
            )
            on_failure.pop_all()
        self._welcome = welcome
        self._patience = None
        self._is_greeted.set()
        self._last_used = candidate
        self._backoff.reset()
        line.on_heartbeat = self._note_silence
        self.client.use_line(line)
        return line


async def _look_up(endpoint: Endpoint) -> Sequence[tuple[Any, ...]]:
    # The loop's own lookup needs an executor, which rejects work during exit.
    with delaying_forks():
        return await in_thread(socket.getaddrinfo, *endpoint, 0, socket.SOCK_STREAM)
