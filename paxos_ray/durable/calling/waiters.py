"""Lets one coroutine implement both a blocking method and its async version.

The coroutine delegates all waiting to a `Waiter`. A `Blocking` waiter never suspends the coroutine,
so `finish` can run it in the calling thread without an event loop.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client import blocking, feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import References
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.large_values import Loan, lend_arguments
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import (
    AsyncStoreReader,
    Change,
    Query,
    StoreCall,
    is_change,
    level_of,
)
from paxos_ray.machines.classes.running_method import in_workflow
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import OutcomeUnknown, Overloaded

NOT_REFUSED: Final[Response[None]] = Response()
"""Stands in for the response to a call that may have had an effect."""
NOT_REFUSED.set_result(None)


@contextmanager
def reporting_to(key: IdempotencyKey | None) -> Iterator[None]:
    """Tell an automatic key whether the change that the block writes was definitely refused."""
    is_refused = False
    try:
        yield
    except MachineError, Overloaded:
        is_refused = True
        raise
    finally:
        if key is not None and key.on_sent is not None:
            key.on_sent(None if is_refused else NOT_REFUSED)


Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class Waiter:
    """Waits for a client's island in the caller's event loop."""

    __slots__ = ("client",)

    def __init__(self, client: Client) -> None:
        self.client = client

    def reader(self, group: str, timeout_s: Duration = TIMEOUT_S) -> AsyncStoreReader:
        """Return a reader for a group's store, with this timeout for each query."""
        return AsyncStoreReader(group, partial(self.ask, timeout_s=timeout_s))

    async def ask[T](self, query: Query[T], timeout_s: Duration = TIMEOUT_S) -> T:
        """Run a query and return its result."""
        limit_s = limit_of(timeout_s)
        return await self.result(await self.read(query, limit_s), limit_s)

    async def read[T](self, query: Query[T], limit_s: float | None) -> Response[T]:
        """See `Client.read`."""
        return await self.client.read_async(query, limit_s)

    async def write[T](self, operation: Change[T]) -> T:
        """Apply a change and return its result.

        Raises `UpgradeNeeded` if the island's feature level is too low for the change.
        """
        await self.require(level_of(operation))
        return await self.result(await self._write(operation), limit_of(TIMEOUT_S))

    async def write_within[T](self, operation: Change[T], limit_s: float | None) -> T:
        """Apply a change whose feature level the caller has checked, and return its result.

        Waits up to `limit_s` for capacity, and up to `limit_s` again for the result.
        """
        return await self.result(await self._write(operation, limit_s), limit_s)

    async def call_until_answered[T](self, call: StoreCall[T]) -> T:
        """Run a query or an idempotent change, retrying if the session ends in the meantime."""
        send: Callable[[Any], Awaitable[T]] = self.write if is_change(call) else self.ask
        while True:
            with suppress(OutcomeUnknown):
                return await send(call)

    async def result[T](self, response: Response[T], limit_s: float | None) -> T:
        """See `Response.result`."""
        return await _within(response, limit_s, "the call continues")

    async def require(self, level: int, limit_s: float | None = None) -> None:
        """See `feature_level.require`."""
        if self.client.level < level:
            limit_s = None if limit_s is None else max(limit_s, feature_level.MAX_LOOP_BLOCK_S)
            check = feature_level.require_async(self.client, level)
            await _within(check, limit_s, "the call was not made")

    async def wait_for_capacity(self, weight: int, limit_s: float | None) -> None:
        """See `FlowControl.wait`."""
        await self.client.flow_control.wait_async(weight, limit_s)

    async def resolve(self, arguments: Arguments, limit_s: float | None) -> Arguments:
        """See `References.resolved`."""
        return await self._references.resolved_async(*arguments, limit_s)

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given number of seconds."""
        await asyncio.sleep(seconds)

    async def lend(self, method: str, pickled: bytes) -> Loan:
        """See `lend_arguments`. This is the only method that needs a thread."""
        work = asyncio.to_thread(lend_arguments, self.client, method, pickled)
        lending = asyncio.ensure_future(work)
        try:
            return await asyncio.shield(lending)
        except asyncio.CancelledError:  # the thread keeps running, and its value must not leak
            lending.add_done_callback(_end_loan)
            raise

    @property
    def _references(self) -> References:
        return self.client.link.references

    async def _write[T](self, operation: Change[T], patience_s: float | None = None) -> Response[T]:
        return await self.client.write_async(operation, patience_s)


class Blocking(Waiter):
    """A waiter that blocks the calling thread."""

    __slots__ = ()

    async def read[T](self, query: Query[T], limit_s: float | None) -> Response[T]:
        """See `Waiter`."""
        return self.client.read(query, limit_s)

    async def result[T](self, response: Response[T], limit_s: float | None) -> T:
        """See `Waiter`."""
        return response.result(limit_s)

    async def require(self, level: int, limit_s: float | None = None) -> None:
        """See `Waiter`."""
        feature_level.require(self.client, level, limit_s)

    async def wait_for_capacity(self, weight: int, limit_s: float | None) -> None:
        """See `Waiter`."""
        self.client.flow_control.wait(weight, limit_s)

    async def resolve(self, arguments: Arguments, limit_s: float | None) -> Arguments:
        """See `Waiter`."""
        return self._references.resolved(*arguments, limit_s)

    async def sleep(self, seconds: float) -> None:
        """See `Waiter`."""
        blocking.sleep(seconds)

    async def lend(self, method: str, pickled: bytes) -> Loan:
        """See `Waiter`."""
        return lend_arguments(self.client, method, pickled)

    async def _write[T](self, operation: Change[T], patience_s: float | None = None) -> Response[T]:
        return self.client.write(operation, patience_s)


def awaiting(client: Client) -> Waiter:
    """Return the waiter for an async method.

    A workflow method's event loop cannot wait for the island. Inside a workflow, the async method
    therefore sends a message or raises, just like its blocking version.
    """
    return Blocking(client) if in_workflow() else Waiter(client)


def finish[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends and return its result."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking coroutine tried to wait for an event loop")


def _end_loan(lending: asyncio.Future[Loan]) -> None:
    if not lending.cancelled() and lending.exception() is None:
        lending.result().end()


async def _within[T](work: Awaitable[T], limit_s: float | None, consequence: str) -> T:
    try:
        async with asyncio.timeout(limit_s) as limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise
    raise timed_out(f"no result within {limit_s:g} s; {consequence}")
