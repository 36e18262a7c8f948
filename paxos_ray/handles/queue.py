"""The handle for replicated queues."""

from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.handles.acquisition import GrantingHandle, acquire, retry_on_event
from paxos_ray.handles.background import await_answer, call_until_answered, in_background
from paxos_ray.handles.deliveries import Taken as Taken
from paxos_ray.handles.deliveries import TakeRequest, Taking
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.idempotency import IdempotencyKey, takes_key
from paxos_ray.handles.loss_watch import OnLost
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
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names, serve_names
from paxos_ray.wire.errors import NoQuorum, OutcomeUnknown, TimedOut


class PutUnanswered(TimedOut, OutcomeUnknown):
    """The island did not respond to `put` in time. The item may have been added, or may yet be."""


class Queue[V = Any](GrantingHandle):
    """A replicated priority queue.

    Each item is taken by one client and removed when that client acknowledges it.

    `put` waits for capacity, `take` waits for an item, and `call` waits for an item's result.
    `offer`, `ask` and `request` are their non-waiting counterparts. `offer` and `request` raise
    `QueueFull` if the queue is full. `ask` returns either an item or a ticket for a place in the
    wait queue, and `request` returns a number to pass to `result`, `outcome` or `collect`. `cancel`
    withdraws a waiting ticket, whereas `remove` deletes an item.

    An item that keeps failing can be set aside as a dead letter so that it does not delay other
    items. See `limit_attempts`, `bury`, `dead`, `revive` and `drop`.

    Example:
        ```python
        jobs = island.queue("jobs")
        jobs.put("resize")
        taken = jobs.take()
        print(taken.value)  # resize
        jobs.acknowledge(taken)
        ```

    #### Typed queues

    `island.queue(name, of=Order)` returns a `Queue[Order]`. Its `take` and `taking` methods bury
    any item that is not a valid `Order` and continue. `dead`, `peek`, `item`, `ask` and `state`
    return an `UnreadableValue` in place of such a value.

    #### Workers that die while waiting

    A worker that dies while waiting in `take` or `taking` delays an item by three seconds. The item
    does not lose an attempt, because a worker that had to wait confirms the delivery with an extra
    write. A delivery to a ticket from `ask` always counts as an attempt.

    #### Tickets and IDs

    Tickets are instances of an `int` subclass, so pass them on unchanged. `cancel` rejects an item
    ID unless the caller has an open ticket with the same number. `remove`, `drop`, `revive` and
    `item` accept only IDs.

    #### Events

    A watch receives these events:

    - With the key `("item", id)`: `("put", id)`, and likewise `returned`, `done`, `cleared`,
      `dead`, `dropped` and `removed`.
    - With a request number as the key: `answered`, `dead` and `gone`, each with that number.
    - With a delivery or ticket as the key: `("taken", number, item)` after a wait, and `expired`,
      `ended` and `cancelled`, each with the number.
    - With the key `"room"`: `("room",)` when the queue is no longer full.
    - With the key `"empty"`: `("empty",)` when no items are left.

    #### Results

    A queue keeps up to 256 MiB of results, and each request counts as an extra 1 KiB. Results are
    never evicted early to free up space. See `request` and `answer`.
    """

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
    _await_offer = TakeMethod(Machine[V].await_offer)
    _confirm_offer = ChangeMethod(Machine[V].confirm_offer)
    _keep_alive = ChangeMethod(Machine[V].keep_alive)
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
        """Add an item and return its ID, waiting for capacity if the queue is full.

        If the caller is cancelled or interrupted during the call, the item may still have been
        added. With `put.options(idempotency_key=…)`, it is safe to retry, even from another
        process.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the item can be taken, in milliseconds. By default, there is no
                delay.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The queue stayed full, or the island did not respond in time.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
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
        """Async version of `put`.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the item can be taken, in milliseconds. By default, there is no
                delay.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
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
        """Add an item like `put` and wait for its result.

        With `call.options(idempotency_key=…)`, all calls with the same key share one item, whose
        result is kept for as long as the key.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the item can be taken, in milliseconds. By default, there is no
                delay.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Returns:
            The value that the worker passes to `answer`, or None if the worker calls `acknowledge`.

        Raises:
            TimedOut: No result arrived in time. The item stays in the queue.
            OperationFailed: The item is dead after its last attempt.
            OutcomeUnknown: The item was removed, or this process's session ended.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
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
        """Async version of `call`.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the item can be taken, in milliseconds. By default, there is no
                delay.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return await wait_async(self._call(value, priority, delay_ms), timeout_s)

    def result(self, number: int, *, timeout_s: Duration | None = None) -> Any:
        """Wait for a request's result and collect it. See `collect`.

        This method can also raise the same errors as `call`. You can call it again after a timeout.

        Args:
            number: The number that `request` returned.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            NotHeld: Another session made the request, without `keep_ms`.
        """
        return wait(self._result(number, self.collect), timeout_s)

    async def result_async(self, number: int, *, timeout_s: Duration | None = None) -> Any:
        """Async version of `result`.

        Args:
            number: The number that `request` returned.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        return await wait_async(self._result(number, self.collect), timeout_s)

    def take(
        self,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Taken[V]:
        """Wait for an item and take it.

        Call `acknowledge(taken.delivery)` when you have processed the item. It returns to the queue
        if this process's session ends or the lease expires first. A caller that times out, is
        cancelled or is interrupted has not taken an item.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the item without renewing, in milliseconds. By default,
                there is no lease.
            on_lost: A function to call if the item is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            TimedOut: No item became available in time.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
            NotHeld: An item was delivered but immediately lost, or the queue was retired.
        """
        return wait(acquire(TakeRequest(self, lease_ms, on_lost, keep_alive)), timeout_s)

    async def take_async(
        self,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Taken[V]:
        """Async version of `take`.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the item without renewing, in milliseconds. By default,
                there is no lease.
            on_lost: A function to call if the item is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.
        """
        return await wait_async(
            acquire(TakeRequest(self, lease_ms, on_lost, keep_alive)), timeout_s
        )

    def taking(
        self,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        retry_delay_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Holding[Taken[V]]:
        """Return a context manager that takes an item and acknowledges it on exit.

        Use it as `with queue.taking() as taken:` or with `async with`. Entering it raises the same
        errors as `take`.

        The acknowledgment is skipped if the block called `answer`, `retry` or `bury`. If the block
        raises an exception, the item is retried. If the result passed to `answer` could not be
        stored, the item is marked dead with that reason.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the item without renewing, in milliseconds. By default,
                there is no lease.
            retry_delay_ms: The delay before a retry, in milliseconds. By default, the second
                attempt is immediate, and later attempts use exponential backoff that doubles from
                100 ms up to one minute.
            on_lost: A function to call if the item is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            NotHeld: On exit, if the item was lost during the block.
        """
        return Taking(TakeRequest(self, lease_ms, on_lost, keep_alive), timeout_s, retry_delay_ms)

    def join(self, *, timeout_s: Duration | None = None) -> None:
        """Wait until the queue is empty and all taken items have been acknowledged.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The queue did not drain in time.
            NoQuorum: The island has no majority.
        """
        wait(self._join(), timeout_s)

    async def join_async(self, *, timeout_s: Duration | None = None) -> None:
        """Async version of `join`.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
        """
        await wait_async(self._join(), timeout_s)

    def _keyed_method(self, name: str) -> StandardCall[Any, Any]:
        """Return the method that makes the change for the `takes_key` method `name`."""
        return self.request if name.startswith("call") else self.offer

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
        finally:  # the island keeps the request and its result until it is collected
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
            why = "" if reason is None else f", most recently with {reason}"
            raise OperationFailed(
                f"{self!r}: item {id} has failed permanently{why}. It is dead: see `dead` and "
                "`revive`"
            )
        raise OutcomeUnknown(
            f"{self!r}: request {number} is gone: its item was removed, its result was collected "
            "or has expired, or the session that made it has ended. To keep a result for other "
            "processes, call request(…, keep_ms=…)"
        )

    def _add(
        self, responses: list[Response[Any]], call: StandardCall[Any, Any], *arguments: Any
    ) -> Steps[Any]:
        """Add an item using the given call, waiting while the queue is full.

        Each attempt's response is appended to `responses`.
        """
        key = self.idempotency_key
        # A refusal frees an automatic key for an equal call, so only the last attempt's counts.
        keyed = call.keyed(key and key._replace(on_sent=None))

        def attempt() -> Steps[Any]:
            response = yield from send(keyed, *arguments)
            responses.append(response)
            try:
                return (yield from answer_to(response))
            except QueueFull:
                return None
            except NoQuorum:
                raise
            except TimedOut:
                raise PutUnanswered(
                    f"{self!r}: no response in time; the item may have been added, or may be "
                    "added later"
                ) from None

        message = "the queue was still full when the timeout expired; nothing was put"
        try:
            return (yield from retry_on_event(self, "room", attempt, message))
        finally:
            if key is not None and key.on_sent is not None:
                key.on_sent(responses[-1] if responses else None)

    def _join(self) -> Steps[bool]:
        def attempt() -> Steps[bool | None]:
            return (yield from ask(self.size)) == 0 or None

        return (
            yield from retry_on_event(
                self, "empty", attempt, "the queue was not empty when the timeout expired"
            )
        )


keep_names(__name__)


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
