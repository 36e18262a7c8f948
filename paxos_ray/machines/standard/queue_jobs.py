"""Job features for queue items: delays, attempts, dead letters and removal."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, QueueFull
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import first, natural, stamp_after, whole_ms
from paxos_ray.machines.standard.leases import GONE
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.offers import PASSED, Offers, earliest
from paxos_ray.machines.standard.queue_items import (
    ADJUST,
    PRODUCE,
    RELEASE_WITH_DATA,
    REMOVE,
    TAKEN,
    Item,
    Items,
    public_item,
)
from paxos_ray.machines.standard.roles import Ends
from paxos_ray.machines.values.argument_kinds import (
    DELAY,
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    SEVERAL,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_number

DEAD, REMOVED = "dead", "removed"

DeadItem = tuple[Any, int, int, Any]
"""A dead item: `(value, priority, attempts, reason)`."""

_CONFIRM = replace(roles.CANCEL, ends=Ends.NOTHING)


class Jobs[V = Any](Items[V]):
    """Adds delays, retries and dead letters to the queue.

    An item is *dead* if it comes back after being taken as many times as `limit_attempts` allows.
    Dead items are set aside until `revive` or `drop` is called, and do not count toward the queue's
    size.

    These additional events have the key `("item", id)`: `("dead", id)`, `("dropped", id)` and
    `("removed", id)`.
    """

    __slots__ = ("_attempts", "_dead", "_last_passed", "_offers", "_unconfirmed")

    def __init__(self) -> None:
        super().__init__()
        self._attempts: int | None = None
        self._dead: dict[int, DeadItem] = {}  # in the order in which they died
        self._unconfirmed: dict[int, None] = {}  # tickets and deliveries from `claim`, in order
        self._offers = Offers()
        self._last_passed = 0  # the highest number when a waiter was last passed over

    # -- putting and returning ----------------------------------------------------------------

    @since(Feature.QUEUE_JOBS)
    @change(PRODUCE, value=PLAIN, delay_ms=DELAY, priority=INTEGER)
    def put_later(self, context: Context, value: V, delay_ms: Duration, priority: int = 0) -> int:
        """Add an item that can be taken only after a delay and return its ID.

        Args:
            value: The item's value.
            delay_ms: The delay, in milliseconds of log time.
            priority: Items with a lower priority are taken first. Defaults to 0.

        Raises:
            QueueFull: The queue is full.
        """
        id = self._put(context, value, priority, ready_at(context, delay_ms))
        self.serve(context)
        return id

    @since(Feature.QUEUE_JOBS)
    @change(
        replace(PRODUCE, effect=roles.Effect.ADD_MANY),
        values=SEVERAL,
        priority=INTEGER,
        delay_ms=maybe(DELAY),
    )
    def put_many(
        self,
        context: Context,
        values: Sequence[V],
        priority: int = 0,
        delay_ms: Duration | None = None,
    ) -> list[int]:
        """Atomically add several items and return their IDs.

        Args:
            values: The items' values.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the items can be taken, in milliseconds of log time. By default,
                there is no delay.

        Raises:
            QueueFull: The queue does not have capacity for all the items.
        """
        due = ready_at(context, delay_ms)
        if self._limit is not None and self.size() + len(values) > self._limit:
            raise QueueFull(
                f"the queue has {self.size()} of {describe_number(self._limit)} items: no room for "
                f"{len(values)}"
            )
        ids = [self._put(context, value, priority, due) for value in values]
        self.serve(context)
        return ids

    @since(Feature.QUEUE_JOBS)
    @change(
        RELEASE_WITH_DATA,
        delivery=NATURAL,
        delay_ms=maybe(DELAY),
        priority=maybe(INTEGER),
        reason=PLAIN,
    )
    def retry(
        self,
        context: Context,
        delivery: int,
        delay_ms: Duration | None = None,
        priority: int | None = None,
        reason: Any = None,
    ) -> None:
        """Return a taken item to the queue for another attempt, like `release`.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.
            delay_ms: Time until the item can be taken again, in milliseconds of log time. By
                default, there is no delay.
            priority: A new priority. By default, the item keeps its priority.
            reason: The reason that `dead` reports if this was the last attempt.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
        self._mine(context, delivery)
        id, (value, before, attempts, _) = self._end_delivery(delivery)
        priority = before if priority is None else priority
        due = ready_at(context, delay_ms)
        self._put_back(context, id, (value, priority, attempts, None), due, reason)
        self.serve(context)

    @since(Feature.QUEUE_UNTAKE)
    @change(roles.RELEASE, delivery=NATURAL)
    def untake(self, context: Context, delivery: int) -> None:
        """Return a taken item to the queue without counting the delivery as an attempt.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
        self._mine(context, delivery)
        self._undo_delivery(context, delivery)
        self.serve(context)

    @since(Feature.QUEUE_REMOVE)
    @change(REMOVE, id=NATURAL)
    def remove(self, context: Context, id: int) -> str:
        """Delete an item that is ready, delayed or dead.

        Args:
            id: The item's ID.

        Returns:
            `"removed"` if the item was deleted, `"taken"` if a worker holds it and nothing was
            changed, or `"gone"` if there is no such item.
        """
        if id in self._taken_items:
            return TAKEN
        if id not in self._items and id not in self._dead:
            return GONE
        context.publish((REMOVED, id), ("item", id))
        self._notify_requester(context, id, GONE)
        if self._dead.pop(id, None) is None:
            was_full = self._is_full()
            priority = self._items.pop(id)[1]
            if id in self._due_by_id:
                del self._delayed[self._due_by_id.pop(id), id]
            else:
                del self._ready[priority, id]
            self._publish_shrunk(context, was_full)
        return REMOVED

    @since(Feature.QUEUE_REMOVE)
    @change(roles.CANCEL, ticket=NATURAL)
    def cancel_unless_id(self, context: Context, ticket: int) -> str:
        """Cancel a request like `cancel`, given a number that might not be a ticket.

        Raises `InvalidArguments` if the number is or was an item ID, unless it is also one of the
        calling session's open tickets. This exception exists because programs written for earlier
        releases store tickets as plain integers. It does not apply to tickets from `claim`.
        """
        request = self.held.get(ticket) or self.waiting.get(ticket)
        own = (
            request is not None
            and request[0] == context.session
            and ticket not in self._unconfirmed
        )
        if not own and 0 < ticket <= self._last_item:
            raise InvalidArguments(
                f"cancel: {ticket} is the id of an item. To delete that item, call "
                f"remove({ticket}). To stop waiting, pass the ticket just as `ask` returned it"
            )
        return self.cancel(context, ticket)

    # -- deliveries that may not arrive -------------------------------------------------------

    @since(Feature.QUEUE_CONFIRM)
    @change(roles.REQUEST, lease_ms=maybe(POSITIVE), wait=FLAG)
    def claim(
        self, context: Context, lease_ms: Duration | None = None, wait: bool = True
    ) -> tuple[bool, int | None, tuple[int, V, int, int] | None]:
        """Take an item like `take`, but require `confirm` for a delivery after a wait.

        The caller may die while waiting. If the lease or session ends before the confirmation, the
        delivery does not count as an attempt.
        """
        taken, number, item = self.take(context, lease_ms, wait)
        if not taken and number is not None:
            self._unconfirmed[number] = None
        return taken, number, item

    @since(Feature.QUEUE_CONFIRM)
    @change(_CONFIRM, ticket=NATURAL)
    def confirm(self, context: Context, ticket: int) -> str:
        """End the wait for a `claim`, like `cancel`.

        If the result is `"taken"`, the caller has received the item, and the delivery counts as an
        attempt.
        """
        state = self.cancel(context, ticket)
        self._unconfirmed.pop(ticket, None)
        self._offers.forget(ticket)
        return state

    @since(Feature.LAPSING_OFFERS)
    @change(roles.REQUEST, claim_ms=POSITIVE, lease_ms=maybe(POSITIVE))
    def await_offer(
        self, context: Context, claim_ms: int, lease_ms: Duration | None = None
    ) -> tuple[bool, int | None, tuple[int, V, int, int] | None]:
        """Claim an item. The request is passed over unless its offer is confirmed in `claim_ms`."""
        taken, number, item = self.claim(context, lease_ms)
        if not taken and number is not None:
            # Otherwise, a short lease would end each of a dead session's requests separately.
            claim_ms = min(claim_ms, whole_ms(lease_ms) or claim_ms)
            self._offers.expect(number, claim_ms, self._session_of(number))
        return taken, number, item

    @since(Feature.LAPSING_OFFERS)
    @change(_CONFIRM, ticket=NATURAL)
    def confirm_offer(self, context: Context, ticket: int) -> str:
        """Confirm a delivery, or return `"passed"` if the request may have been passed over."""
        state = self.confirm(context, ticket)
        return PASSED if state == GONE and ticket <= self._last_passed else state

    def due(self) -> int | None:
        """See `Items.due`. An offer may lapse earlier."""
        return earliest(super().due(), self._offers.due()) if self._offers else super().due()

    def tick(self, context: Context) -> None:
        """Pass over the waiters whose offers have lapsed. See `Items.tick`."""
        for ticket in self._offers.take_lapsed(context.stamp):
            self._last_passed = self._last
            self.end(context, ticket, PASSED)
        super().tick(context)

    def _session_of(self, delivery: int) -> tuple[int, ...]:
        return tuple((self.held.get(delivery) or self.waiting[delivery])[0])

    def _deliver(
        self, number: int, session: tuple[int, ...], lease_ms: int | None, stamp: int
    ) -> tuple[int, Any, int, int]:
        self._offers.make(number, stamp)
        return super()._deliver(number, session, lease_ms, stamp)

    # -- items that fail ----------------------------------------------------------------------

    @since(Feature.QUEUE_JOBS)
    @change(roles.MANAGE, attempts=maybe(POSITIVE))  # sent whenever a handle is created
    def limit_attempts(self, context: Context, attempts: int | None) -> int | None:
        """Set how many times an item can be taken before it is marked dead.

        The limit is applied to each item the next time it returns to the queue.

        Args:
            attempts: Maximum number of attempts, or None for no limit.

        Returns:
            The previous limit.
        """
        before, self._attempts = self._attempts, attempts
        return before

    @since(Feature.QUEUE_JOBS)
    @change(RELEASE_WITH_DATA, delivery=NATURAL, reason=PLAIN)
    def bury(self, context: Context, delivery: int, reason: Any = None) -> None:
        """Mark a taken item as dead immediately, for a job that can never succeed.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.
            reason: The reason that `dead` reports.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
        self._mine(context, delivery)
        self._mark_dead(context, *self._end_delivery(delivery), reason)

    @since(Feature.QUEUE_JOBS)
    @change(ADJUST, id=maybe(NATURAL))
    def revive(self, context: Context, id: int | None = None) -> int:
        """Requeue dead items, even if the queue is full, and reset their attempt counts.

        Args:
            id: The ID of the item to revive. By default, revives all dead items.

        Returns:
            The number of items revived.
        """
        dead = self._pop_dead(id)
        for dead_id, (value, priority, _, _) in dead.items():
            self._store(dead_id, (value, priority, 0, None), None)
            context.publish(("put", dead_id), ("item", dead_id))
        self.serve(context)
        return len(dead)

    @since(Feature.QUEUE_JOBS)
    @change(ADJUST, id=maybe(NATURAL))
    def drop(self, context: Context, id: int | None = None) -> int:
        """Delete dead items and return how many were deleted.

        Args:
            id: The ID of the item to delete. By default, deletes all dead items.
        """
        dead = self._pop_dead(id)
        for dead_id in dead:
            context.publish(("dropped", dead_id), ("item", dead_id))
            self._notify_requester(context, dead_id, GONE)
        return len(dead)

    @since(Feature.QUEUE_JOBS)
    @query(most=maybe(POSITIVE))
    def dead(self, most: int | None = None) -> list[tuple[int, V, int, int, Any]]:
        """Return dead items in the order in which they died.

        Args:
            most: Maximum number of items to return. By default, returns all of them.
                `Limits.answer_bytes` does not apply, so set this if there may be many.

        Returns:
            A list of `(id, value, priority, attempts, reason)` tuples.
        """
        return [(id, *item) for id, item in first(self._dead.items(), most)]

    @since(Feature.DELAYED_LISTS)
    @query(most=POSITIVE)
    def delayed(self, most: int) -> list[tuple[int, V, int, int]]:
        """Return `(id, value, priority, attempts)` for the delayed items that are due first."""
        return [public_item(id, self._items[id]) for _, id in first(self._delayed, most)]

    # -- the whole queue ----------------------------------------------------------------------

    def snapshot(self) -> Any:
        """See `Items.snapshot`. Unused parts are omitted, matching older releases' snapshots."""
        optional = {
            "attempts": self._attempts,
            "dead": self._dead.copy(),
            "unconfirmed": [*self._unconfirmed],
            "offers": self._offers.snapshot(),
            "passed": self._last_passed,
        }
        return super().snapshot() | {name: part for name, part in optional.items() if part}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        attempts = snapshot.get("attempts")
        self._attempts = None if attempts is None else natural(attempts)
        for id, (value, priority, taken_count, reason) in snapshot.get("dead", {}).items():
            assert natural(id) <= self._last_item and type(priority) is int
            assert is_plain(value) and is_plain(reason)
            self._dead[id] = value, priority, natural(taken_count), reason
        for number in snapshot.get("unconfirmed", ()):
            assert natural(number) in self.held or number in self.waiting
            self._unconfirmed[number] = None
        assert snapshot.get("offers", {}).keys() <= self._unconfirmed.keys()
        self._offers.load(snapshot.get("offers", {}), self._session_of)
        self._last_passed = natural(snapshot.get("passed", 0))

    # -- internals ----------------------------------------------------------------------------

    def end(self, context: Context, number: int, why: str) -> None:
        """See `LeasedObject.end`."""
        self._offers.forget(number)
        if number in self._unconfirmed and number in self.held:
            context.publish((why, number), number)
            self._undo_delivery(context, number)
        else:
            self._unconfirmed.pop(number, None)
            super().end(context, number, why)

    def _end_delivery(self, number: int) -> tuple[int, Item]:
        self._unconfirmed.pop(number, None)
        self._offers.forget(number)
        return super()._end_delivery(number)

    def _undo_delivery(self, context: Context, delivery: int) -> None:
        """Requeue a delivery's item without counting an attempt."""
        id, (value, priority, attempts, _) = self._end_delivery(delivery)
        super()._put_back(context, id, (value, priority, attempts - 1, None), None)

    def _notify_requester(self, context: Context, id: int, outcome: str) -> None:
        """Publish the new outcome of this item's request, if it has one."""
        raise NotImplementedError

    def _put_back(
        self, context: Context, id: int, item: Item, due: int | None, reason: Any = None
    ) -> None:
        if self._attempts is not None and item[2] >= self._attempts:
            self._mark_dead(context, id, item, reason)
        else:
            super()._put_back(context, id, item, due)

    def _mark_dead(self, context: Context, id: int, item: Item, reason: Any) -> None:
        was_full = self._limit is not None and self.size() + 1 >= self._limit
        self._dead[id] = (*item[:3], reason)
        context.publish((DEAD, id), ("item", id))
        self._notify_requester(context, id, DEAD)
        self._publish_shrunk(context, was_full)

    def _pop_dead(self, id: int | None) -> dict[int, DeadItem]:
        if id is None:
            dead, self._dead = self._dead, {}
            return dead
        return {id: self._dead.pop(id)} if id in self._dead else {}


def ready_at(context: Context, delay_ms: Duration | None) -> int | None:
    """Return the stamp at which an item with this delay is ready, or None if it is ready now."""
    return stamp_after(context, delay_ms or None)
