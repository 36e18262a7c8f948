"""Calls that the client's loop makes for a caller that is busy or has stopped waiting."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import closing, suppress
from math import inf
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import call_soon, shared_loop
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.response import Response
from paxos_ray.handles.grants import SESSION_ENDED, UNEXPLAINED, Grant, GrantCall, GrantId
from paxos_ray.handles.standard import StandardCall
from paxos_ray.handles.steps import Steps, answer_to, ask
from paxos_ray.handles.watch import follow_events
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.standard.leases import WAITING
from paxos_ray.retry import Backoff, spawn
from paxos_ray.wire.errors import (
    IslandError,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    PaxosError,
)

RENEW_AFTER: Final = 0.1
"""When to renew, as a fraction of the lease. The rest is what an outage may take."""

_RETRY_DELAY_S = 0.5

running_tasks: set[Future[object]] = set()
"""The background tasks in progress. The event loop itself does not keep them alive."""


class KeptLease:
    """Maintains the lease of a holder that passed `keep_alive=True`. See `LeasedObject.keep_alive`.

    A lease starts when it is granted, but the caller may learn of that much later: its event loop
    may be busy, and its calls may wait for capacity. The client's loop therefore follows the
    request from the moment it is sent, and bypasses flow control. Renewals continue until a release
    is answered, because the release waits behind the process's earlier writes.

    Args:
        request: The response to the call that made the request.
        confirm: The call that claims a grant after a wait, if the object needs one.
        granted_word: See `RequestSpec`.
    """

    def __init__(
        self,
        handle: Any,
        lease_ms: int,
        request: Response[Any],
        confirm: StandardCall[Any, Any] | None,
        granted_word: str,
    ) -> None:
        self._client = handle.client.core  # a task's own reference would keep its session open
        self._kind = handle.machine.kind
        self._name = handle.name
        self._lease_ms = lease_ms
        self._confirm = None if confirm is None else confirm._method  # noqa: SLF001 - for handles
        self._granted_word = granted_word
        self._renewed: Grant | None = None  # set by the first renewal
        self._is_over = False
        self._waiting_loop = callers_loop()  # None once the caller has the grant
        self._news: Response[None] = Response()  # completed and replaced at each change
        if self._client.link.has_real_time:
            call_soon(lambda: spawn(self._maintain(request)))

    # -- in the caller ------------------------------------------------------------------------

    def receive(self, handle: Any, id: GrantId) -> Steps[Grant]:
        """Wait until a granted lease is known to be running, and return its record.

        Raises `NotHeld` if it is already lost.
        """
        if not self._client.link.has_real_time:
            return (yield from self._keep_without_renewals(handle, id))
        while True:
            news, grant = self._news, self._renewed
            if self._is_over:
                raise self._client.closed_by or self._lost_error(handle, id)
            if grant is not None and grant.is_tracked and grant.lease.left_s(1.0) > 0:
                self._waiting_loop = None
                return grant
            yield from answer_to(news)

    def _keep_without_renewals(self, handle: Any, id: GrantId) -> Steps[Grant]:
        """Let the lease start as the session ends, since a test can skip any amount of time."""
        if (grant := Grant.find(self._client, id)) is not None:
            grant.keep(self._lease_ms)
            try:
                yield from ask(handle._keep_alive, id.number, grant.kept_ms)  # noqa: SLF001
                yield from ask(handle.renew, id.number, None)
            except NotHeld:
                raise self._lost_error(handle, id) from None
            except OutcomeUnknown:
                pass
            else:
                return grant
        raise NotHeld(f"{handle!r}: {id.number} was granted, but {SESSION_ENDED}")

    def _lost_error(self, handle: Any, id: GrantId) -> NotHeld:
        return NotHeld(
            f"{handle!r}: {id.number} was granted, but {UNEXPLAINED} before this call could "
            f"return. Is a lease of {self._lease_ms:,} ms too short?"
        )

    # -- in the client's loop -----------------------------------------------------------------

    async def _maintain(self, request: Response[Any]) -> None:
        try:
            with suppress(PaxosError):  # the caller handles it too
                is_granted, number, *_ = await await_answer(request)
                grant = Grant.find(self._client, GrantId(self._kind, self._name, number))
                if grant is None:
                    return
                grant.keep(self._lease_ms)
                grant.renewing = asyncio.current_task()
                if is_granted or (await self._await_grant(grant) and await self._claim(grant)):
                    await self._keep_renewing(grant)
        finally:
            self._is_over = True
            self._tell_caller()

    async def _await_grant(self, grant: Grant) -> bool:
        """Wait until the request leaves the wait queue, and return whether it was granted."""
        client, number = self._client, grant.id.number
        while grant.is_tracked and not client.closed:
            with (
                suppress(IslandError),
                closing(follow_events(client, self._name, frozenset((number, None)))) as events,
            ):
                state, _ = await await_answer(read_now(client, grant.id.call("state")))
                if state != WAITING:
                    return bool(state == self._granted_word)
                while (change := await events.anext()) is not None:
                    if change.key == number or change.event == RETIRED:
                        return bool(change.event[0] == self._granted_word)
            await asyncio.sleep(_RETRY_DELAY_S)
        return False

    async def _claim(self, grant: Grant) -> bool:
        """Claim an offer, if the object made one, and return whether it was still open."""
        if self._confirm is None:
            return True
        confirmation = self._name, self._confirm, (grant.id.number,)
        return bool(await self._write(confirmation) == self._granted_word)

    async def _keep_renewing(self, grant: Grant) -> None:
        """Renew until the grant is released or lost, however long an outage takes."""
        assert grant.kept_ms is not None
        while grant.is_tracked and not self._client.closed:
            loop = self._waiting_loop
            # The caller may have received the grant and closed its loop since the line above.
            if loop is not None and loop.is_closed() and self._waiting_loop is not None:
                return
            try:
                await self._write(grant.id.call("keep_alive", grant.kept_ms))
            except MachineError:  # the name may now belong to another kind of object
                if grant.is_waiting:
                    return
                if not grant.is_releasing:
                    grant.lose(UNEXPLAINED)
            except PaxosError:
                pass  # if the session has ended, the grant knows
            else:
                grant.note_survival()
                self._renewed = grant
                self._tell_caller()
            await asyncio.sleep(RENEW_AFTER * grant.kept_ms / 1_000)

    async def _write(self, operation: Operation) -> Any:
        """Make a call and return its result. A waiting caller is told of an outage."""
        response = write_first(self._client, operation)
        return await await_answer(response, lambda error: self._news.interrupt(error))

    def _tell_caller(self) -> None:
        news, self._news = self._news, Response()
        news.set_result(None)


def let_expire(grant: Grant, holder: str) -> None:
    """Treat a grant as if its process had died, because `holder` failed without releasing it.

    It is not released, since work that the holder started may still be running.
    """

    def expire() -> None:
        has_own_lease = grant.kept_ms is None and grant.lease.length_s < inf
        if grant.is_tracked and not (grant.is_releasing or has_own_lease):
            lease_ms = grant.kept_ms or grant.session_ms
            grant.client.submit_first(grant.id.call("renew", lease_ms), Response())
            grant.lose(
                f"{holder} failed without releasing it, so it expires in {lease_ms:,} ms. Hold it "
                "in a `with` block"
            )

    call_soon(expire)


def in_background(work: Coroutine[Any, Any, object]) -> None:
    """Run a coroutine in the background.

    Safe to call from any thread, and from the garbage collector at any time. Errors are ignored: if
    the island or the session has ended, there is nothing left to release.
    """
    task = asyncio.run_coroutine_threadsafe(work, shared_loop())
    running_tasks.add(task)
    task.add_done_callback(running_tasks.discard)


def callers_loop() -> asyncio.AbstractEventLoop | None:
    """Return the running event loop. If it is closed, a waiting caller never resumes."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def write_first(client: Client, operation: Operation) -> Response[Any]:
    """Send a call about a grant from the client's loop, ahead of flow control and unsent writes."""
    response: Response[Any] = Response(weigh(operation))
    GrantCall(client, operation).follow(response)
    if not client.submit_first(operation, response):
        raise _closing_error(client)
    return response


def read_now(client: Client, query: Operation) -> Response[Any]:
    """Send a query from the client's loop, without waiting for capacity."""
    response: Response[Any] = Response(weigh(query))
    if not client.submit(query, response, is_query=True):
        raise _closing_error(client)
    return response


def _closing_error(client: Client) -> Exception:
    assert client.closed_by is not None
    return client.closed_by.with_traceback(None)


async def await_answer[T](
    response: Response[T], on_outage: Callable[[NoQuorum], object] = bool
) -> T:
    """Return the call's result, continuing to wait while the island has no majority."""
    while True:
        try:
            return await response
        except NoQuorum as error:
            on_outage(error)


async def call_until_answered[T](call: StandardCall[Any, T], *arguments: Any) -> T:
    """Make a call, retrying until the island accepts it and returns a result."""
    backoff = Backoff(first_s=0.02, max_s=0.5)
    while True:
        try:
            response = await call.submit(*arguments)
        except Overloaded:  # also raised for waiting calls while there is no majority
            await asyncio.sleep(backoff.next_s())
        else:
            return await await_answer(response)
