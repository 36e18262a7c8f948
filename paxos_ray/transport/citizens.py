"""The citizens that a client calls directly, for reads, watches and log streams.

Each has one line, whatever it is called for. The line is opened at the first call, which goes by
Ray, like all calls while there is no line. All these calls only read, so those of a line that is
lost are made again by Ray.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import Any
from weakref import WeakValueDictionary

from paxos_ray.lines.errors import LineLost
from paxos_ray.lines.line import Line, connect
from paxos_ray.transport.line_rpc import ECHO, Done
from paxos_ray.transport.ray_calls import actor_id
from paxos_ray.transport.rpc import Peer
from paxos_ray.wire.reports import Introduction, LineAddress
from paxos_ray.wire.signing import Credentials

CONNECT_S = 2.0
"""How long it may take to open a line, in seconds."""

AGAIN_S = 5.0
"""The pause after a failed attempt, in seconds."""

DOUBT_S = 0.4
"""If nothing comes by a line for this time, though calls wait, an echo is asked for. Without one
for twice as long, the line is closed. In seconds."""

IDLE_S = 60.0
"""An unused line is closed after this time, in seconds."""


async def opened(address: LineAddress) -> Line | None:
    """A line to this address; None if there cannot be one now."""
    try:
        return await connect(address, CONNECT_S)
    except OSError:
        return None


class CitizenPeer(Peer):
    """A citizen. Used in the clients' event loop."""

    def __init__(self, actor: Any, credentials: Credentials) -> None:
        super().__init__(actor, credentials)
        self._called = asyncio.Event()
        self._keeping: asyncio.Task[None] | None = None

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `client.interfaces.RemoteProcess`."""

        def answered(result: Any, error: Exception | None) -> None:
            if isinstance(error, LineLost):
                self.ask(method, arguments, done)
            else:
                done(result, error)

        self._called.set()
        if self._keeping is None:
            self._keeping = asyncio.get_running_loop().create_task(self._keep_line())
        super().ask(method, arguments, answered)

    def close(self) -> None:
        """Close the line. From now on, calls go by Ray."""
        if self._keeping is not None:
            self._keeping.cancel()

    async def _keep_line(self) -> None:
        """Open a line, and keep it while it is used and works."""
        try:
            introduction: Introduction = await self.introduce.remote()
        except Exception:  # noqa: BLE001 - it has ended, or Ray cannot reach it now
            line = None
        else:
            if introduction.line is None:
                return  # it will never accept lines, so this is not tried again
            line = await opened(introduction.line)
        if line is None:
            await asyncio.sleep(AGAIN_S)
        elif ECHO not in line.methods:
            line.close()  # an earlier release, with lines for relays only
            return
        else:
            self.line = line
            try:
                await self._attend(line)
            finally:
                self.line = None
                line.close()
        self._keeping = None

    async def _attend(self, line: Line) -> None:
        """Return when the line is closed, silent, or not used any more."""
        line.closed.add_done_callback(lambda _: self._called.set())
        while not line.closed.done():
            self._called.clear()
            try:
                async with asyncio.timeout(IDLE_S):
                    await self._called.wait()
            except TimeoutError:
                return
            await asyncio.wait((line.closed,), timeout=DOUBT_S)
            while line.busy:
                if line.silent_s >= DOUBT_S and not await _echoes(line):
                    return
                await asyncio.wait((line.closed,), timeout=DOUBT_S)


async def _echoes(line: Line) -> bool:
    """Whether an echo comes in time. If this process itself was held up, time can be up before the
    echo was read: so it waits a second time."""
    came = asyncio.Event()
    line.call(ECHO, b"", lambda *_: came.set())
    for _ in range(2):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DOUBT_S):
                await came.wait()
    return came.is_set()


class CitizenPeers:
    """The citizens that a client and its log streams call, by id."""

    def __init__(self) -> None:
        self._known: WeakValueDictionary[str, CitizenPeer] = WeakValueDictionary()
        self._lock = threading.Lock()

    def get(self, id: str, actor: Any, credentials: Credentials) -> CitizenPeer:
        """The citizen `id`, which has this actor. Can be called from any thread."""
        with self._lock:
            known = self._known.get(id)
            if known is None or actor_id(known) != actor_id(actor):
                known = self._known[id] = CitizenPeer(actor, credentials)
            return known

    def close(self) -> None:
        """See `CitizenPeer.close`."""
        for citizen in list(self._known.values()):
            citizen.close()
