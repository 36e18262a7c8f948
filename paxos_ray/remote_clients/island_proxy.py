"""The connection to an embedded island's owner or to a gateway, used by commands and clients."""

import asyncio
import pickle
import time
from abc import abstractmethod
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, NamedTuple, override

from paxos_ray.client.event_loop import set_outcome, shared_loop
from paxos_ray.client.interfaces import ConnectionLost, ProcessLost, RemoteCall, ValueStores
from paxos_ray.client.outages import Outage, outages
from paxos_ray.durable.calling.port import lazy_hosts
from paxos_ray.embedding.command_calls import CALL, GROUP_STAGE, Request, Stage
from paxos_ray.embedding.large_values import CitizenValueStores
from paxos_ray.lines.line import Line
from paxos_ray.local.hosts import HostsWithoutRay
from paxos_ray.local.server import Done, IslandEndpoint, LocalCall, settle
from paxos_ray.retry import Deadline, spawn
from paxos_ray.storage.owner import Owner
from paxos_ray.system import real_time
from paxos_ray.wire import calls
from paxos_ray.wire.signing import Credentials

QUEUE_TIMEOUT_S = 10.0
"""How long a request waits for a connection before failing.

Callers retry, so without this limit their abandoned attempts would pile up during a long outage.
"""

SILENCE_S: Final = 2.5
"""How long a starting owner can be silent before its group counts as unchanged."""

_POLL_INTERVALS_S: Final = {Stage.EXPECTED: 0.02, Stage.DORMANT: 0.25}


class GroupStages:
    """Asks an island's owner whether it runs the groups that a client or a command uses.

    Follows groups on each connection until they are `READY`. Runs in the event loop.

    Args:
        report: Called periodically with a group and its stage.
    """

    def __init__(self, report: Callable[[str, Stage], None]) -> None:
        self.unready_since: dict[str, float] = {}
        """When each group that is not known to be `READY` became unavailable."""
        self._report = report
        self._groups: set[str] = set()
        self._line: Line | None = None
        self._tasks: list[asyncio.Task[None]] = []

    def add(self, group: str) -> None:
        """Follow a group from now on."""
        if group not in self._groups:
            self._groups.add(group)
            self.unready_since[group] = real_time.monotonic()
            if self._line is not None:
                self._tasks.append(spawn(self._follow(self._line, group)))

    def connect(self, line: Line) -> None:
        """Ask a new owner about all groups."""
        if GROUP_STAGE in line.methods:
            self._line = line
            self._tasks = [spawn(self._follow(line, group)) for group in self._groups]

    def disconnect(self) -> None:
        """Stop asking, since the owner is gone."""
        self._line = None
        while self._tasks:
            self._tasks.pop().cancel()
        for group in self._groups:
            self.unready_since.setdefault(group, real_time.monotonic())

    async def _follow(self, line: Line, group: str) -> None:
        stage = None
        while stage is not Stage.READY:
            response = asyncio.get_running_loop().create_future()
            line.call(GROUP_STAGE, pickle.dumps(group), partial(_set_response, response))
            await asyncio.wait([response], timeout=SILENCE_S)
            while stage is not None and not response.done():
                self._report(group, stage)
                await asyncio.wait([response], timeout=_POLL_INTERVALS_S[stage])
            encoded = await response
            stage = Stage.READY if encoded is None else Stage(encoded)
            self._report(group, stage)
            if stage is not Stage.READY:
                await asyncio.sleep(_POLL_INTERVALS_S[stage])
        del self.unready_since[group]


def _set_response(response: asyncio.Future[Any], result: Any, error: Exception | None) -> None:
    if not isinstance(error, ConnectionLost):  # `disconnect` follows
        set_outcome(response, result, None)


class _Queued(NamedTuple):
    request: Request
    done: Done
    deadline: Deadline


class IslandProxy(IslandEndpoint):
    """Forwards calls to an island's owner or a gateway, and queues them while disconnected.

    Subclasses decide how to connect.
    """

    def __init__(self, name: str, credentials: Credentials) -> None:
        super().__init__("")
        self.name = name
        self.credentials = credentials
        self.value_stores: ValueStores = CitizenValueStores(self)
        self.owner = Owner()
        """The process at the other end of the latest connection."""
        self._loop = shared_loop()
        self._line: Line | None = None
        self._queue: deque[_Queued] = deque()
        self._used_groups: set[str] = set()
        self._stages = GroupStages(self._note_stage)
        self._error: Exception | None = None
        self._hosts = _RemoteHosts(self)
        lazy_hosts[self._hosts] = self._note_use

    @override
    def end(self, island: str) -> Exception | None:
        return None if self._error is None else self._error.with_traceback(None)

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self.send(Request(method, arguments), done)

    @override
    def call(self, method: str, arguments: tuple[Any, ...]) -> RemoteCall:
        return self.start(Request(method, arguments))

    def start(self, request: Request) -> RemoteCall:
        """Send a request from any thread, and again if the connection is lost."""
        future: Future[Any] = Future()

        def done(result: Any, error: Exception | None) -> None:
            if isinstance(error, ConnectionLost):
                self.send(request, done)
            else:
                settle(future, result, error)

        self._loop.call_soon_threadsafe(self.send, request, done)
        return LocalCall(future)

    def fail(self, error: Exception) -> None:
        """Disconnect, and fail all current and future calls with this error."""

        def end() -> None:
            self._send_queued()
            if self._line is not None:
                self._line.close()

        self._error = self._error or error
        self.running = False
        lazy_hosts.pop(self._hosts, None)
        for client in self.clients:
            client.close(self._error)
        self._loop.call_soon_threadsafe(end)

    def _note_use(self, group: str) -> None:
        """Tell this owner and every later one that the group needs hosts."""
        if group not in self._used_groups:
            self._used_groups.add(group)
            self._loop.call_soon_threadsafe(self._request_hosts, group)
            self._loop.call_soon_threadsafe(self._stages.add, group)

    # -- in the event loop --------------------------------------------------------------------

    def send(self, request: Request, done: Done) -> None:
        """Send a request as soon as there is a connection."""
        if self._error is not None:
            self._loop.call_soon(done, None, self._error)
        elif self._line is None or not self._line.methods:
            self._queue.append(_Queued(request, done, Deadline(QUEUE_TIMEOUT_S)))
        else:
            self._line.call(CALL, pickle.dumps(tuple(request)), partial(on_response, done))

    @abstractmethod
    async def _reconnect(self) -> Line:
        """Wait for a new connection. An exception fails the proxy."""

    async def _stay_connected(self, line: Line | None = None) -> None:
        try:
            while self._error is None:
                self._line = line or await self._reconnect()
                sessions = tuple(client.session.name for client in self.clients if client.session)
                self.ask(*calls.adopt(*sessions), _ignore)
                for group in self._used_groups.copy():
                    self._request_hosts(group)
                self._send_queued()
                self._stages.connect(self._line)
                for client in self.clients:
                    client.replica_reads.start_over()
                if not self.running:  # it failed while connecting
                    self._line.close()
                await self._line.closed
                self._line = line = None
                self._forget_owner()
        except Exception as error:  # noqa: BLE001 - otherwise calls would wait forever
            self.fail(error)

    def _request_hosts(self, group: str) -> None:
        self.ask(*calls.start_hosts(group), _ignore)

    def _note_stage(self, group: str, stage: Stage) -> None:
        """Let timeouts explain that the owner has not started a group."""
        key = self.clients[0].link, group
        if stage is Stage.READY:
            outages.pop(key, None)
            return
        description = (
            f"the worker of island {self.name!r} is still starting, and does not run the actors "
            f"{group!r} yet: check that {self.owner} gets to its island.actors call"
        )
        outages[key] = Outage(description, self._is_overdue(self._stages.unready_since[group]))

    def _is_overdue(self, since: float) -> bool:
        """Return whether calls should stop waiting for an owner that has been away since then."""
        return False

    def _forget_owner(self) -> None:
        self._stages.disconnect()
        self._end_outages()

    def _end_outages(self) -> None:
        for link, group in outages.copy():
            if link is self.clients[0].link:
                del outages[link, group]

    def _send_queued(self) -> None:
        for _ in range(len(self._queue)):
            request, done, _ = self._queue.popleft()
            self.send(request, done)

    def _expire_queued(self, is_overdue: bool = False) -> None:
        """Fail the requests that have waited too long, or all of them if `is_overdue` is true."""
        while self._queue and (is_overdue or self._queue[0].deadline.expired):
            error = ProcessLost(f"island {self.name!r} is unreachable")
            self._loop.call_soon(self._queue.popleft().done, None, error)


def on_response(done: Done, pickled: bytes | None, error: Exception | None) -> None:
    """Pass the outcome of a `CALL` to `done`."""
    done(*((None, error) if pickled is None else pickle.loads(pickled)))


def _ignore(result: Any, error: Exception | None) -> None:
    pass


class _RemoteHosts(HostsWithoutRay):
    """The `Hosts` at the other end of the connection. This process starts none."""

    def __init__(self, proxy: IslandProxy) -> None:
        self._proxy = proxy

    def ask(self, host: str, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        self._proxy.send(Request(method, arguments, host), done)

    def supervise(self) -> None:
        shared_loop().call_soon_threadsafe(self._proxy.ask, *calls.supervise(), _ignore)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000
