"""Gives this package's pure objects access to a `Client`'s island."""

import asyncio
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, cast

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import CALL_BYTES, in_event_loop
from paxos_ray.client.interfaces import Hosts
from paxos_ray.client.outages import is_awaiting_worker, timed_out
from paxos_ray.client.response import Response
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.protocol import Done, Repeatable
from paxos_ray.machines.actors.calls import Query, Store, StoreCall, is_change, level_of, query_of
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.retention_rows import (
    KEEP_IDLE_ACTORS,
)
from paxos_ray.machines.operations import Operation
from paxos_ray.wire.errors import NoQuorum, OutcomeUnknown, Overloaded, TimedOut

_RETRY_DELAY_S = 0.1

lazy_hosts: dict[Hosts, Callable[[str], None]] = {}
"""Maps each embedded island's hosts to a callback that takes the name of a group in use.

The callbacks are thread-safe and never block. Hot paths first check whether this dict is empty.
"""

_MIN_WAIT_S = 0.05
_MAX_LOOP_BLOCK_S = 1.0


def call_store[T](client: Client, call: StoreCall[T], limit_s: float | None) -> T:
    """Call the store and block until the result arrives.

    Raises `TimedOut` on a timeout. Raises `UpgradeNeeded`, without sending anything, if the
    island's feature level is too low for a change.
    """
    response: Response[T]
    if is_change(call):
        feature_level.require(client, level_of(call), limit_s)
        response = client.write(call)
    else:
        response = client.read(call)
    return response.result(limit_s)


async def call_store_async[T](client: Client, call: StoreCall[T]) -> T:
    """Async version of `call_store`, without a timeout."""
    response: Response[T]
    if is_change(call):
        await feature_level.require_async(client, level_of(call))
        response = await client.write_async(call)
    else:
        response = await client.read_async(call)
    return await response


async def ask_island[T](client: Client, call: StoreCall[T]) -> T:
    """Make a call that is safe to repeat and return its result, retrying through outages."""
    while True:
        with suppress(TimedOut, OutcomeUnknown, Overloaded):
            return await call_store_async(client, call)
        await asyncio.sleep(_RETRY_DELAY_S)


async def read_deployment(client: Client, name: str) -> Deployed:
    """Read the deployment for a new host, including the idle period for activity reports."""
    deployment = await ask_island(client, query_of(name, Store.deployment, []))
    summary = await ask_island(client, query_of(name, Store.summary))
    idle = retention_in(summary).get(KEEP_IDLE_ACTORS)
    if idle is not None:
        deployment = {**deployment, KEEP_IDLE_ACTORS: idle.planned_s}
    return cast(Deployed, deployment)


class ClientPort:
    """An `IslandPort` for use in the client event loop.

    Each result is delivered with `lock` held, and then `after` is called.
    """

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
                return  # a forked child fails all calls and may never acquire the lock
            with self._lock:
                done(result, error)
            self._after()

        response = _Callback(CALL_BYTES + size, answered)
        if isinstance(done, Repeatable):
            response.may_repeat = done.may_repeat
        is_accepted = self._client.submit(operation, response, is_query)
        if not is_accepted:  # `IslandPort` forbids calling `done` before this method returns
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


def note_use(client: Client, group: str) -> None:
    """Tell an embedded island that a group is in use, so that it can start its hosts lazily."""
    if lazy_hosts and (notify := lazy_hosts.get(client.link.hosts)) is not None:
        notify(group)


def read_from_worker[T](client: Client, query: Query[T], limit_s: float | None = None) -> T:
    """Return the result of a query. `limit_s` applies only while the worker is down or starting.

    Reads the group information that an embedded island's client needs to encode a call.

    In other processes, `Island.actors` has already read this information. A client's handles can
    exist before the worker is running, so their first call may have to wait for the worker.
    """
    message = "the call was not sent"
    if limit_s is None and in_event_loop():
        limit_s = _MAX_LOOP_BLOCK_S
        message += " (in a coroutine, `submit` and `start_async` wait for the worker)"
    group, _, _ = query
    response: Response[T] = client.read(query)
    while True:
        try:
            return response.result(None if limit_s is None else max(limit_s, _MIN_WAIT_S))
        except TimedOut as error:
            is_waiting = is_awaiting_worker(client.link, group)
            if isinstance(error, NoQuorum) or response.error or is_waiting:
                raise timed_out(message, type(error)) from None
