"""The island of a `Client`, for the pure objects of this package."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import Done, Repeatable
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.retention_rows import (
    KEEP_IDLE_ACTORS,
)
from paxos_ray.machines.operations import Operation
from paxos_ray.wire.errors import OutcomeUnknown, Overloaded, TimedOut

_RETRY_DELAY_S = 0.1


async def ask_island(client: Client, operation: Operation, is_query: bool = False) -> Any:
    """The result of an operation that can safely be repeated. Waits while the island is away."""
    submit = client.read_async if is_query else client.write_async
    while True:
        with suppress(TimedOut, OutcomeUnknown, Overloaded):
            response = await submit(operation)
            return await response
        await asyncio.sleep(_RETRY_DELAY_S)


async def read_deployment(client: Client, name: str) -> Any:
    """The `Deployed` for a new host of a group, with the time for which it is to report uses."""
    deployment = await ask_island(client, (name, "actors.deployment", ([],)), is_query=True)
    summary = await ask_island(client, (name, "actors.summary", ()), is_query=True)
    idle = retention_in(summary).get(KEEP_IDLE_ACTORS)
    return deployment if idle is None else {**deployment, KEEP_IDLE_ACTORS: idle.planned_s}


class ClientPort:
    """An `IslandPort`. It is used in the clients' event loop. Each answer is passed on with `lock`
    held, and then `after` is called."""

    def __init__(
        self,
        client: Client,
        after: Callable[[], None],
        lock: AbstractContextManager[Any] | None = None,
    ) -> None:
        self._client = client
        self._after = after
        self._lock = lock or nullcontext()
        self._pid = os.getpid()

    def write(self, operation: Operation, size: int, done: Done) -> None:
        """See `IslandPort.write`."""
        self._submit(operation, size, done, is_query=False)

    def read(self, query: Operation, done: Done) -> None:
        """See `IslandPort.read`."""
        self._submit(query, 0, done, is_query=True)

    def _submit(self, operation: Operation, size: int, done: Done, is_query: bool) -> None:
        def answered(result: Any, error: Exception | None) -> None:
            if os.getpid() != self._pid:
                return  # a forked child fails all calls, and may never get the lock
            with self._lock:
                done(result, error)
            self._after()

        response = _Callback(CALL_BYTES + size, answered)
        if isinstance(done, Repeatable):
            response.may_repeat = done.may_repeat
        is_accepted = self._client.submit(operation, response, is_query)
        if not is_accepted:  # `done` must not be called before this has returned: see `IslandPort`
            shared_loop().call_soon(answered, None, self._client.closed_by)


class _Callback(Response[Any]):
    """A response that passes its outcome to `done`."""

    __slots__ = ("_then",)

    def __init__(self, weight: int, done: Done) -> None:
        super().__init__(weight)
        self._then = done

    def set_result(self, value: Any) -> None:
        self._then(value, None)

    def set_error(self, error: Exception) -> None:
        self._then(None, error)
