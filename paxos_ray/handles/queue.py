"""The handle of replicated queues."""

from __future__ import annotations

from typing import Any, Generic

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.handles.acquisition import (
    Granting,
    Holding,
    acquire,
    answer_of,
    call_until_answered,
    in_background,
    until,
)
from paxos_ray.handles.deliveries import Taken as Taken
from paxos_ray.handles.deliveries import TakeRequest, Taking
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.queue_methods import (
    Ask,
    Cancel,
    QueueChange,
    QueueQuery,
    Request,
    Settling,
    State,
    Tickets,
)
from paxos_ray.handles.standard import Call, Change, Query
from paxos_ray.handles.waiting import Steps, answer_to, ask, send, wait, wait_async
from paxos_ray.machines.errors import OperationFailed, QueueFull
from paxos_ray.machines.standard.queue import Queue as Machine
from paxos_ray.machines.values.argument_kinds import V
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import NoQuorum, OutcomeUnknown, TimedOut


class PutUnanswered(TimedOut, OutcomeUnknown):
    """The island did not answer `put` in time. The item may have been put, or may still be."""


class Queue(Granting, Generic[V]):
    """A replicated queue with priorities. Each item is taken by one client, and removed when that
    client acknowledges it.

    `put` waits for room, `take` for an item, and `call` for the result of an item. `offer`, `ask`
    and `request` do the same without waiting: `offer` and `request` raise `QueueFull` if there is
    no room; `ask` returns an item or a ticket for a place in line, and `request` a number for
    `result`, `outcome` and `collect`. `cancel` ends the wait of a ticket; `remove` deletes an item.

    An item that fails again and again can be kept apart, so that it delays no others: see
    `limit_attempts`, `bury`, `dead`, `revive` and `drop`.

    `Queue[Order]` is the type of `island.queue(name, of=Order)`. Its `take` and `taking` bury an
    item that is not a valid `Order`, and go on. `dead`, `peek`, `item`, `ask` and `state` return an
    `UnreadableValue` in place of such a value.
    """

    __slots__ = ("idempotency_key",)

    machine = Machine
    _events_with_values = {"taken": tuple[str, int, tuple[int, V, int, int]]}  # noqa: RUF012

    configure = Change(Machine[V].configure)
    resize = Change(Machine[V].resize)
    offer = Change(Machine[V].put)
    ask = Ask(Machine[V].take)
    acknowledge = Settling(Machine[V].acknowledge)
    release = Settling(Machine[V].release)
    untake = Settling(Machine[V].untake)
    renew = Settling(Machine[V].renew)
    cancel = Cancel(Machine[V].cancel)
    remove = QueueChange(Machine[V].remove)
    clear = Change(Machine[V].clear)
    put_later = Change(Machine[V].put_later)
    put_many = Change(Machine[V].put_many)
    retry = Settling(Machine[V].retry)
    limit_attempts = Change(Machine[V].limit_attempts)
    bury = Settling(Machine[V].bury)
    revive = QueueChange(Machine[V].revive)
    drop = QueueChange(Machine[V].drop)
    request = Request(Machine[V].request_kept)
    answer = Settling(Machine[V].answer)
    collect = Change(Machine[V].collect)
    _cancel_unless_id = Change(Machine[V].cancel_unless_id)
    _request_unkept = Change(Machine[V].request)
    _claim = Ask(Machine[V].claim)
    _confirm = Change(Machine[V].confirm)

    limit = Query(Machine[V].limit)
    size = Query(Machine[V].size)
    ready = Query(Machine[V].ready)
    taken = Query(Machine[V].taken)
    peek = QueueQuery(Machine[V].peek)
    item = QueueQuery(Machine[V].item)
    deliveries = Tickets(Machine[V].deliveries)
    waiters = Tickets(Machine[V].waiters)
    state = State(Machine[V].state)
    dead = QueueQuery(Machine[V].dead)
    outcome = Query(Machine[V].outcome)

    def __init__(self, client: Client, name: str, of: Any = None) -> None:
        super().__init__(client, name, of)
        self.idempotency_key: IdempotencyKey | None = None  # see `takes_key`

    @takes_key
    def put(
        self,
        value: V,
        priority: int = 0,
        *,
        delay_ms: Duration | None = None,
        timeout_s: Duration | None = None,
    ) -> int:
        """Put an item and return its id. Items with a lower `priority` are taken first. With
        `delay_ms`, the item can be taken after that time in ms. If the queue is full, wait for
        room, at most `timeout_s` seconds.

        If the caller is cancelled or interrupted while the call is in progress, the item may have
        been put. With `put.options(idempotency_key=…)`, it is safe to call again, also from another
        process. Raises `TimedOut`, `NoQuorum`, `InvalidArguments`.
        """
        return wait(self._put(value, priority, delay_ms), timeout_s)

    @takes_key
    async def put_async(
        self,
        value: V,
        priority: int = 0,
        *,
        delay_ms: Duration | None = None,
        timeout_s: Duration | None = None,
    ) -> int:
        """Async version of `put`."""
        return await wait_async(self._put(value, priority, delay_ms), timeout_s)

    @takes_key
    def call(
        self,
        value: V,
        priority: int = 0,
        *,
        delay_ms: Duration | None = None,
        timeout_s: Duration | None = None,
    ) -> Any:
        """Put an item, as `put` does, and wait for its result: what the process that has taken it
        passes to `answer`, or None if that calls `acknowledge`. With
        `call.options(idempotency_key=…)`, all calls with that key share one item, whose result is
        kept as long as the key.

        After `timeout_s` seconds, `TimedOut` is raised, and the item stays in the queue. Raises
        `OperationFailed` if the item is dead after its last attempt; `OutcomeUnknown` if it was
        removed, or this process's session has ended; `NoQuorum`, `InvalidArguments`.
        """
        return wait(self._call(value, priority, delay_ms), timeout_s)

    @takes_key
    async def call_async(
        self,
        value: V,
        priority: int = 0,
        *,
        delay_ms: Duration | None = None,
        timeout_s: Duration | None = None,
    ) -> Any:
        """Async version of `call`."""
        return await wait_async(self._call(value, priority, delay_ms), timeout_s)

    def result(self, number: int, *, timeout_s: Duration | None = None) -> Any:
        """Wait for the result of the request that `request` returned this number for, at most
        `timeout_s` seconds, and `collect` it. Raises as `call` does, and `NotHeld` for another
        session's request that is not kept. After a timeout you can wait again."""
        return wait(self._result(number, self.collect), timeout_s)

    async def result_async(self, number: int, *, timeout_s: Duration | None = None) -> Any:
        """Async version of `result`."""
        return await wait_async(self._result(number, self.collect), timeout_s)

    def take(
        self, *, timeout_s: Duration | None = None, lease_ms: Duration | None = None
    ) -> Taken[V]:
        """Wait for an item, at most `timeout_s` seconds, and take it. Call
        `acknowledge(taken.delivery)` when it is done: it returns to the queue if this process's
        session ends before that, or, with `lease_ms`, after that time in ms, unless renewed.

        A caller that times out, is cancelled or interrupted has taken nothing. Raises `TimedOut`,
        `NoQuorum`, `InvalidArguments`; and `NotHeld` if an item was delivered but lost at once, or
        the queue was retired.
        """
        return wait(acquire(TakeRequest(self, lease_ms)), timeout_s)

    async def take_async(
        self, *, timeout_s: Duration | None = None, lease_ms: Duration | None = None
    ) -> Taken[V]:
        """Async version of `take`."""
        return await wait_async(acquire(TakeRequest(self, lease_ms)), timeout_s)

    def taking(
        self,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        retry_delay_ms: Duration | None = None,
    ) -> Holding[Taken[V]]:
        """A context manager, `with queue.taking() as taken:` or `async with`, that takes an item
        and acknowledges it at the end, unless the block has called `answer`, `retry` or `bury`.

        If the block raises an exception, the item is retried after `retry_delay_ms`. By default the
        second attempt follows at once, and later ones after pauses that double from 100 ms to a
        minute. If the block's `answer` could not be stored, the item is dead with that reason.

        The other arguments and the errors are those of `take`. Raises `NotHeld` at the end if the
        item was lost in the meantime."""
        return Taking(TakeRequest(self, lease_ms), timeout_s, retry_delay_ms)

    def join(self, *, timeout_s: Duration | None = None) -> None:
        """Wait until the queue is empty, and all items that were taken are acknowledged, at most
        `timeout_s` seconds. Raises `TimedOut`, `NoQuorum`."""
        wait(self._join(), timeout_s)

    async def join_async(self, *, timeout_s: Duration | None = None) -> None:
        """Async version of `join`."""
        await wait_async(self._join(), timeout_s)

    def _put(self, value: V, priority: int, delay_ms: Duration | None) -> Steps[int]:
        if delay_ms is None:
            id: int = yield from self._add([], self.offer, value, priority)
        else:
            id = yield from self._add([], self.put_later, value, delay_ms, priority)
        return id

    def _call(self, value: V, priority: int, delay_ms: Duration | None) -> Steps[Any]:
        if (key := self.idempotency_key) is not None:
            kept = yield from self._add([], self.request, value, priority, delay_ms, key.ttl_ms)
            return (yield from self._result(kept, self.outcome))
        asked: list[Response[Any]] = []

        async def forget() -> None:
            number = await answer_of(asked[-1])
            await call_until_answered(self.collect, number, True)

        try:
            number: int = yield from self._add(asked, self.request, value, priority, delay_ms)
            return (yield from self._result(number, self.outcome))
        finally:  # the island keeps the request, and its result, until then
            if asked:
                in_background(forget())

    def _result(self, number: int, get_outcome: Call[Any, tuple[str, Any]]) -> Steps[Any]:
        def attempt() -> Steps[tuple[str, Any] | None]:
            outcome = yield from ask(get_outcome, number)
            return None if outcome[0] == "waiting" else outcome

        late = "no result in time; the item stays in the queue"
        state, result = yield from until(self, number, attempt, late)
        if state == "answered":
            return result
        if state == "dead":
            id, reason = result
            why = "" if reason is None else f", the last time with {reason}"
            raise OperationFailed(
                f"{self!r}: item {id} has failed for good{why}. It is dead: see `dead` and `revive`"
            )
        raise OutcomeUnknown(
            f"{self!r}: request {number} is gone: its item was removed, its result was collected "
            "or has expired, or the session that made it has ended. To keep a result for other "
            "processes, call request(…, keep_ms=…)"
        )

    def _add(self, asked: list[Response[Any]], call: Call[Any, Any], *arguments: Any) -> Steps[Any]:
        """Add an item with this call. Waits while the queue is full. The response of each attempt
        is added to `asked`."""

        def attempt() -> Steps[Any]:
            response = yield from send(call.keyed(self.idempotency_key), *arguments)
            asked.append(response)
            try:
                return (yield from answer_to(response))
            except QueueFull:
                return None
            except NoQuorum:
                raise
            except TimedOut:
                raise PutUnanswered(
                    f"{self!r}: no answer in time; the item may have been put, or may still be"
                ) from None

        full = "the queue was still full when the time was up; nothing was put"
        return (yield from until(self, "room", attempt, full))

    def _join(self) -> Steps[bool]:
        def attempt() -> Steps[bool | None]:
            return (yield from ask(self.size)) == 0 or None

        return (
            yield from until(self, "empty", attempt, "the queue was not empty when the time was up")
        )


keep_names(__name__)
