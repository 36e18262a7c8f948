"""The citizens that a client calls directly, for reads, watches and log streams.

Each has one line for all of these. The line is opened at the first call, which goes by Ray, like
all calls while there is no line. These calls change nothing, so if a line is lost, its calls are
repeated by Ray.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import Any
from weakref import WeakValueDictionary

from typing_extensions import override

from paxos_ray.lines.errors import LineLost
from paxos_ray.lines.line import Line
from paxos_ray.retry import Backoff, spawn
from paxos_ray.transport.line_rpc import Done, send_echo
from paxos_ray.transport.peer import LinePolicy, Peer, try_connect
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.reports import Introduction
from paxos_ray.wire.signing import Credentials

RECONNECT_DELAY_S = 5.0
"""The delay after a failed attempt to open a line."""

ECHO_AFTER_S = 0.4
"""If a line with open calls is silent for this time, it is sent an echo. If that does not return
within twice the time, the line is closed."""

IDLE_TIMEOUT_S = 60.0
"""An unused line is closed after this time."""


class CitizenPeer(Peer):
    """A citizen, as a client calls it. Used in the clients' event loop."""

    repeats_calls = True
    """Whether the calls of a line that is lost are repeated by Ray."""

    def __init__(self, actor: Any, credentials: Credentials) -> None:
        super().__init__(actor, credentials)
        self._called = asyncio.Event()
        self._line_task: asyncio.Task[None] | None = None

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        def answered(result: Any, error: Exception | None) -> None:
            if isinstance(error, LineLost) and self.repeats_calls:
                self.ask(method, arguments, done)
            else:
                done(result, error)

        self._called.set()
        if self._line_task is None:
            self._line_task = spawn(self._keep_line_while_used())
        super().ask(method, arguments, answered)

    def close(self) -> None:
        """Close the line. From now on, calls go by Ray."""
        if self._line_task is not None:
            self._line_task.cancel()

    async def _keep_line_while_used(self) -> None:
        policy = _OnDemand(self, self._called)
        await self.keep_line(policy)
        if policy.accepts_lines:
            self._line_task = None  # the next call opens another


class _OnDemand(LinePolicy):
    """Keeps a line while it is used and works. `called` is set by each call."""

    def __init__(self, citizen: Peer, called: asyncio.Event) -> None:
        super().__init__(Backoff(RECONNECT_DELAY_S, RECONNECT_DELAY_S))
        self.accepts_lines = True
        self._citizen = citizen
        self._called = called

    @override
    def wanted(self) -> bool:
        return self.accepts_lines and self._called.is_set()

    @override
    async def connect(self) -> Line | None:
        self._called.clear()
        try:
            introduction: Introduction = await self._citizen.introduce.remote()
        except Exception:  # noqa: BLE001 - it has ended, or Ray cannot reach it now
            return None
        if introduction.line is None:
            self.accepts_lines = False
            return None
        return await try_connect(introduction.line)

    @override
    async def supervise(self, line: Line) -> None:
        """Return when the line is closed, silent, or not used any more."""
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

    @override
    async def on_closed(self, line: Line) -> None:
        self._called.clear()


async def _echoes(line: Line) -> bool:
    """Whether an echo returns in time. If this process itself was paused, the time can be up before
    the echo was read: so it waits a second time."""
    echoed = send_echo(line)
    for _ in range(2):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ECHO_AFTER_S):
                await echoed.wait()
    return echoed.is_set()


class CitizenPeers:
    """The citizens that a client and its log streams call, by id."""

    def __init__(self) -> None:
        self._known: WeakValueDictionary[str, CitizenPeer] = WeakValueDictionary()
        self._lock = threading.Lock()

    def get(self, id: str, actor: Any, credentials: Credentials) -> CitizenPeer:
        """The citizen `id`, which has this actor. Can be called from any thread."""
        with self._lock:
            peer = self._known.get(id)
            if peer is None or actor_id(peer) != actor_id(actor):
                peer = self._known[id] = CitizenPeer(actor, credentials)
            return peer

    def close(self) -> None:
        """Close the lines to all citizens."""
        for peer in list(self._known.values()):
            peer.close()
