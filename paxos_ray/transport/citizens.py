"""The citizens that a client calls directly for reads, watches and log streams.

These all share one line per citizen, which is opened on the first call. That call goes through Ray,
as all calls do while there is no line. The calls are read-only, so if a line is lost, they are
retried through Ray.
"""

import asyncio
import contextlib
import threading
from typing import Any, NamedTuple, override
from weakref import WeakValueDictionary

from paxos_ray.client.interfaces import CallFailed, ProcessLost
from paxos_ray.lines.errors import LineLost
from paxos_ray.lines.line import Line
from paxos_ray.retry import spawn
from paxos_ray.transport.line_rpc import ASK_CITIZEN, ASK_HOST, Done, send_echo
from paxos_ray.transport.peer import Peer, try_connect
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.reports import Introduction, LineAddress
from paxos_ray.wire.signing import Credentials

RECONNECT_DELAY_S = 5.0
"""The delay after a failed attempt to open a line."""

ECHO_AFTER_S = 0.4
"""How long a line with pending calls can be silent before it is sent an echo.

If the echo does not return within twice this time, the line is closed.
"""

IDLE_TIMEOUT_S = 60.0
"""An unused line is closed after this time."""


class CitizenPeer(Peer):
    """A client's proxy for a citizen. Used on the clients' event loop."""

    repeats_calls = True
    """Whether calls on a lost line are retried through Ray. Only lines serve `ASK_HOST`."""

    def __init__(self, actor: Any, credentials: Credentials) -> None:
        super().__init__(actor, credentials)
        self.introduction: Any = None
        """The process's latest introduction, once it has given one."""
        self._called = asyncio.Event()
        self._line_task: asyncio.Task[None] | None = None

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        def answered(result: Any, error: Exception | None) -> None:
            if isinstance(error, LineLost) and self.repeats_calls and method != ASK_HOST:
                self.ask(method, arguments, done)
            else:
                done(result, error)

        self._called.set()
        if self._line_task is None:
            self._line_task = spawn(self._keep_line_while_used())
        super().ask(method, arguments, answered)

    def close(self) -> None:
        """Close the line. Later calls go through Ray."""
        if self._line_task is not None:
            self._line_task.cancel()

    async def find_line(self) -> LineAddress | None:
        """Return where the process accepts lines, if it does. Raises like a call through Ray."""
        introduction: Introduction = await self.introduce.remote()
        self.introduction = introduction
        return introduction.line

    async def _keep_line_while_used(self) -> None:
        """Keep a line open while it is healthy and in use. Every call sets `_called`."""
        while self._called.is_set():
            self._called.clear()
            line = None
            with contextlib.suppress(Exception):  # the citizen has exited or is unreachable
                address = await self.find_line()
                if address is None:
                    return  # it accepts no lines, so later calls must not start another task
                line = await try_connect(address)
            if line is None:
                await asyncio.sleep(RECONNECT_DELAY_S)
                continue
            with self.using(line):
                await self._supervise(line)
            self._called.clear()
        self._line_task = None  # the next call opens another

    async def _supervise(self, line: Line) -> None:
        """Return when the line is closed, unresponsive or no longer used."""
        line.closed.add_done_callback(lambda _: self._called.set())
        while not line.closed.done():
            self._called.clear()
            try:
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    await self._called.wait()
            except TimeoutError:
                return
            await asyncio.wait((line.closed,), timeout=ECHO_AFTER_S)
            while line.busy:
                if line.silent_s >= ECHO_AFTER_S and not await _echoes(line):
                    return
                await asyncio.wait((line.closed,), timeout=ECHO_AFTER_S)


class HostPeer(CitizenPeer):
    """A proxy for a host. If a line is lost, the caller retries, possibly on another host."""

    repeats_calls = False

    @override
    async def find_line(self) -> LineAddress | None:
        if self.introduction is None:
            return await super().find_line()
        # A host never restarts, so its line can be reopened while Ray's connection is stuck.
        address: LineAddress | None = self.introduction.line
        return address

    def open_line(self) -> None:
        """Try to open the line now, unless it is open."""
        if self.line is None:
            super().close()
            self._called.set()
            self._line_task = spawn(self._keep_line_while_used())


async def _echoes(line: Line) -> bool:
    """Return whether an echo comes back in time.

    Waits twice, because if this process was paused, the first timeout can expire before the echo is
    read.
    """
    echoed = send_echo(line)
    for _ in range(2):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ECHO_AFTER_S):
                await echoed.wait()
    return echoed.is_set()


class RelayedCitizen(NamedTuple):
    """A citizen that Ray cannot look up right now, called over the line to a relay."""

    relay: Peer
    id: str

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `RemoteProcess.ask`."""

        def answered(result: Any, error: Exception | None) -> None:
            # The failure may be the relay's, so it does not prove that the citizen has exited.
            done(result, ProcessLost(str(error)) if isinstance(error, CallFailed) else error)

        self.relay.ask(ASK_CITIZEN, (self.id, method, arguments), answered)


class CitizenPeers:
    """The citizens that a client and its log streams call, keyed by ID."""

    def __init__(self) -> None:
        self._known: WeakValueDictionary[str, CitizenPeer] = WeakValueDictionary()
        self._lock = threading.Lock()

    def get(self, id: str, actor: Any, credentials: Credentials) -> CitizenPeer:
        """Return the peer for the citizen with the given ID and actor. Thread-safe."""
        with self._lock:
            peer = self._known.get(id)
            if peer is None or actor_id(peer) != actor_id(actor):
                peer = self._known[id] = CitizenPeer(actor, credentials)
            return peer

    def close(self) -> None:
        """Close the lines to all citizens."""
        for peer in list(self._known.values()):
            peer.close()
