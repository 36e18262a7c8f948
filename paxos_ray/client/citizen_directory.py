"""The directory that reads, watches and log streams use to call citizens by ID."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any

from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.interfaces import Link, ProcessLost, RemoteProcess
from paxos_ray.client.response import Response
from paxos_ray.retry import spawn
from paxos_ray.system import real_time
from paxos_ray.wire.calls import Call

AVOID_S = 2.0
"""How long a citizen is avoided after it was dropped."""

RELAY_AFTER_S = 1.0
"""How long a lookup may take before calls go through the relay. Lookups need Ray's head node."""


async def result_of[R](process: RemoteProcess, call: Call[R], limit_s: float) -> R:
    """Call a method on an island process and wait for the result.

    Raises the same errors as `RemoteCall`, or `TimeoutError` after `limit_s` seconds.
    """
    response: Response[R] = Response()

    def done(result: Any, error: Exception | None) -> None:
        if error is None:
            response.set_result(result)
        else:
            response.set_error(error)

    process.ask(*call, done)
    async with asyncio.timeout(limit_s):
        return await response


class CitizenDirectory:
    """Looks up citizen processes and tracks which citizens to avoid.

    Use it from an event loop. Each reader has its own directory, because a citizen that cannot
    serve a watch may still serve reads. The processes, and therefore their lines, are shared. See
    `Link.citizen`.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._processes: dict[str, RemoteProcess] = {}
        self._lookups: dict[str, asyncio.Future[RemoteProcess | None]] = {}
        self._avoided_until: dict[str, float] = {}  # citizen ID -> monotonic time

    async def ids(self) -> tuple[str, ...]:
        """Return all citizen IDs, or an empty tuple if they cannot be listed right now."""
        return await in_thread(self._link.citizens)

    # -- calling ------------------------------------------------------------------------------

    def ask(self, id: str, call: Call[Any], done: Callable[[Any, Exception | None], None]) -> None:
        """Call a method on a citizen. See `RemoteProcess.ask`.

        The call fails with `ProcessLost` if the citizen cannot be found.
        """
        process = self._processes.get(id)
        if process is not None:
            process.ask(*call, done)
            return

        async def find_and_ask() -> None:
            try:
                process = await self._process(id)
            except ProcessLost as error:
                done(None, error)
            else:
                process.ask(*call, done)

        spawn(find_and_ask())

    async def result_of[R](self, id: str, call: Call[R], limit_s: float) -> R:
        """Call a method on a citizen and wait for the result.

        See the module-level `result_of`. Also raises `ProcessLost` if the citizen cannot be found.
        """
        return await result_of(await self._process(id), call, limit_s)

    async def _process(self, id: str) -> RemoteProcess:
        process = self._processes.get(id)
        if process is not None:
            return process
        lookup = self._lookups.get(id)
        if lookup is None:
            lookup = self._lookups[id] = asyncio.ensure_future(self._look_up(id))
            lookup.add_done_callback(partial(self._on_lookup, id))
            await asyncio.wait([lookup], timeout=RELAY_AFTER_S)
        while not lookup.done():
            if (relayed := self._link.relayed_citizen(id)) is not None:
                return relayed
            await asyncio.wait([lookup], timeout=RELAY_AFTER_S)
        process = lookup.result()
        if process is None:
            raise ProcessLost(f"citizen {id} cannot be found")
        return process

    def _on_lookup(self, id: str, lookup: asyncio.Future[RemoteProcess | None]) -> None:
        del self._lookups[id]
        if not lookup.cancelled() and lookup.exception() is None:
            if (process := lookup.result()) is not None:
                self._processes[id] = process

    async def _look_up(self, id: str) -> RemoteProcess | None:
        return await in_thread(self._link.citizen, id)

    # -- avoiding -----------------------------------------------------------------------------

    def avoid(self, id: str, for_s: float) -> None:
        """Avoid a citizen for the next `for_s` seconds."""
        self._avoided_until[id] = real_time.monotonic() + for_s

    def stop_avoiding(self, id: str) -> None:
        """Allow a citizen to be chosen again."""
        self._avoided_until.pop(id, None)

    def forget(self, id: str) -> None:
        """Look a citizen up again before the next call, in case its process has changed."""
        self._processes.pop(id, None)

    def drop(self, id: str) -> None:
        """Avoid an unresponsive citizen for a while, then look it up again."""
        self.avoid(id, AVOID_S)
        self.forget(id)

    def avoided(self) -> Collection[str]:
        """Return the IDs of the citizens that are currently being avoided."""
        if self._avoided_until:
            now = real_time.monotonic()
            self._avoided_until = {id: at for id, at in self._avoided_until.items() if at > now}
        return self._avoided_until

    def available(self, ids: Iterable[str]) -> list[str]:
        """Return the citizens in `ids` that are not currently being avoided."""
        avoided = self.avoided()
        return [id for id in ids if id not in avoided]
