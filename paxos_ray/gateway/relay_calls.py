"""Forwards writes and linearizable reads to the relay of an island on Ray.

A client on a node chooses its relay itself (see `client.retries`). A gateway does that for all its
clients. After a failover, it fails the calls in flight, and their clients resend them.
"""

import asyncio
from collections.abc import Callable
from itertools import count
from typing import Any, NamedTuple

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import (
    CallFailed,
    ConnectionLost,
    Link,
    ProcessEnded,
    ProcessLost,
)
from paxos_ray.client.leader_calls import TRANSFER_S
from paxos_ray.core.patience import STRETCH_BYTES
from paxos_ray.local.server import Done
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import RELAY_RESTARTING, NoQuorum, NotAdmitted

CHECK_INTERVAL_S = 0.05


class _Call(NamedTuple):
    done: Done
    due: float  # when its data should have arrived, in the loop's time


class RelayCalls:
    """The calls in flight to a link's relay. `on_end` is told why the island is gone."""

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
