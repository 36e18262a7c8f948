"""The handle of replicated queues."""

from __future__ import annotations

from typing import Any, Generic

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.handles.acquisition import GrantingHandle, acquire, retry_on_event
from paxos_ray.handles.background import await_answer, call_until_answered, in_background
from paxos_ray.handles.deliveries import Taken as Taken
from paxos_ray.handles.deliveries import TakeRequest, Taking
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.queue_methods import (
    CancelMethod,
    DeliveryMethod,
    QueueChange,
    QueueQuery,
    RequestMethod,
    StateQuery,
    TakeMethod,
    TicketsQuery,
)
from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardCall
from paxos_ray.handles.steps import Steps, answer_to, ask, send, wait, wait_async
from paxos_ray.machines.errors import OperationFailed, QueueFull
from paxos_ray.machines.standard.queue import Queue as Machine
from paxos_ray.machines.values.argument_kinds import V
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import NoQuorum, OutcomeUnknown, TimedOut


class PutUnanswered(TimedOut, OutcomeUnknown):
    """The island did not answer `put` in time. The item may have been put, or may still be."""


class Queue(GrantingHandle, Generic[V]):
    """A replicated queue with priorities. Each item is taken by one client, and removed when that
    client acknowledges it.

    ```python
    jobs = island.queue("jobs")
    jobs.put("resize")
    taken = jobs.take()
    print(taken.value)  # resize
    jobs.acknowledge(taken)
    ```

    `put` waits for room, `take` for an item, and `call` for the result of an item. `offer`, `ask`
    and `request` do the same without waiting: `offer` and `request` raise `QueueFull` if there is
    no room; `ask` returns an item or a ticket for a place in the wait queue, and `request` a number
    for `result`, `outcome` and `collect`. `cancel` ends the wait of a ticket; `remove` deletes an
    item.

    An item that keeps failing can be kept apart, so that it delays no others: see
    `limit_attempts`, `bury`, `dead`, `revive` and `drop`.

    `Queue[Order]` is the type of `island.queue(name, of=Order)`. Its `take` and `taking` bury an
    item that is not a valid `Order`, and go on. `dead`, `peek`, `item`, `ask` and `state` return an
    `UnreadableValue` in place of such a value.

    A worker that dies while it waits in `take` or `taking` keeps its place until its session
    expires. An item that is delivered to it waits that long, but loses no attempt, because a worker
    that had to wait confirms the delivery with one more write. A delivery for a ticket of `ask`
    always counts as an attempt.

    Tickets are a subclass of `int`, so pass them on as you got them. `cancel` refuses the id of an
    item, unless the caller has an open ticket of that number. `remove`, `drop`, `revive` and `item`
    accept only ids.

    A queue keeps up to 256 MiB of results, and each request counts 1 KiB more. No result is deleted
    early to make room: see `request` and `answer`.

    A watch gets these events:

    - under the key `("item", id)`: `("put", id)`, and likewise `returned`, `done`, `cleared`,
      `dead`, `dropped` and `removed`;
    - under the number of a request: `answered`, `dead` and `gone`, each with that number;
    - under a delivery or a ticket: `("taken", number, item)` after a wait, and `expired`, `ended`
      and `cancelled`, each with the number;
    - under `"room"`: `("room",)` when the queue is no longer full;
    - under `"empty"`: `("empty",)` when nothing is left."""

    __slots__ = ("idempotency_key",)

    machine = Machine
    _events_with_values = {"taken": tuple[str, int, tuple[int, V, int, int]]}  # noqa: RUF012

    configure = ChangeMethod(Machine[V].configure)
    resize = ChangeMethod(Machine[V].resize)
    offer = ChangeMethod(Machine[V].put)
    ask = TakeMethod(Machine[V].take)
    acknowledge = DeliveryMethod(Machine[V].acknowledge)
    release = DeliveryMethod(Machine[V].release)
    untake = DeliveryMethod(Machine[V].untake)
    renew = DeliveryMethod(Machine[V].renew)
    cancel = CancelMethod(Machine[V].cancel)
    remove = QueueChange(Machine[V].remove)
    clear = ChangeMethod(Machine[V].clear)
    put_later = ChangeMethod(Machine[V].put_later)
    put_many = ChangeMethod(Machine[V].put_many)
    retry = DeliveryMethod(Machine[V].retry)
    limit_attempts = ChangeMethod(Machine[V].limit_attempts)
    bury = DeliveryMethod(Machine[V].bury)
    revive = QueueChange(Machine[V].revive)
    drop = QueueChange(Machine[V].drop)
    request = RequestMethod(Machine[V].request_kept)
    answer = DeliveryMethod(Machine[V].answer)
    collect = ChangeMethod(Machine[V].collect)
    _cancel_unless_id = ChangeMethod(Machine[V].cancel_unless_id)
    _request_unkept = ChangeMethod(Machine[V].request)
    _claim = TakeMethod(Machine[V].claim)
    _confirm = ChangeMethod(Machine[V].confirm)

    limit = QueryMethod(Machine[V].limit)
    size = QueryMethod(Machine[V].size)
    ready = QueryMethod(Machine[V].ready)
    taken = QueryMethod(Machine[V].taken)
    peek = QueueQuery(Machine[V].peek)
    item = QueueQuery(Machine[V].item)
    deliveries = TicketsQuery(Machine[V].deliveries)
    waiters = TicketsQuery(Machine[V].waiters)
    state = StateQuery(Machine[V].state)
    dead = QueueQuery(Machine[V].dead)
    outcome = QueryMethod(Machine[V].outcome)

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
        """Put an item, as `put` does, and wait for its result: the value that the worker passes to
        `answer`, or None if the worker calls `acknowledge`. With `call.options(idempotency_key=…)`,
        all calls with that key share one item, whose result is kept as long as the key.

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
        """Wait for the result of the request with this number (see `request`), at most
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
            kept_number = yield from self._add(
                [], self.request, value, priority, delay_ms, key.ttl_ms
            )
            return (yield from self._result(kept_number, self.outcome))
        responses: list[Response[Any]] = []

        async def give_up() -> None:
            number = await await_answer(responses[-1])
            await call_until_answered(self.collect, number, True)

        try:
            number: int = yield from self._add(responses, self.request, value, priority, delay_ms)
            return (yield from self._result(number, self.outcome))
        finally:  # the island keeps the request, and its result, until then
            if responses:
                in_background(give_up())

    def _result(self, number: int, get_outcome: StandardCall[Any, tuple[str, Any]]) -> Steps[Any]:
        def attempt() -> Steps[tuple[str, Any] | None]:
            outcome = yield from ask(get_outcome, number)
            return None if outcome[0] == "waiting" else outcome

        message = "no result in time; the item stays in the queue"
        state, result = yield from retry_on_event(self, number, attempt, message)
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

    def _add(
        self, responses: list[Response[Any]], call: StandardCall[Any, Any], *arguments: Any
    ) -> Steps[Any]:
        """Add an item with this call. Waits while the queue is full. The response of each attempt
        is added to `responses`."""

        def attempt() -> Steps[Any]:
            response = yield from send(call.keyed(self.idempotency_key), *arguments)
            responses.append(response)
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

        message = "the queue was still full when the time was up; nothing was put"
        return (yield from retry_on_event(self, "room", attempt, message))

    def _join(self) -> Steps[bool]:
        def attempt() -> Steps[bool | None]:
            return (yield from ask(self.size)) == 0 or None

        return (
            yield from retry_on_event(
                self, "empty", attempt, "the queue was not empty when the time was up"
            )
        )


keep_names(__name__)
