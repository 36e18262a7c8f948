"""The items of a queue as jobs: delays, attempts, dead items and removal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, QueueFull
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first, natural, stamp_after
from paxos_ray.machines.standard.leases import GONE
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.queue_items import TAKEN, Item, Items
from paxos_ray.machines.values.argument_kinds import (
    DELAY,
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    SEVERAL,
    V,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_number

DEAD, REMOVED = "dead", "removed"

DeadItem = tuple[Any, int, int, Any]
"""`(value, priority, attempts, reason)` of a dead item."""


class Jobs(Items[V]):
    """Items that were taken as often as `limit_attempts` allows, and came back, are *dead*: they
    are kept apart, and no longer count for the queue's size, until `revive` or `drop`.

    Further events, with the key `("item", id)`: `("dead", id)`; `("dropped", id)`; `("removed",
    id)`.
    """

    __slots__ = ("_attempts", "_dead", "_unconfirmed")

    def __init__(self) -> None:
        super().__init__()
        self._attempts: int | None = None
        self._dead: dict[int, DeadItem] = {}  # in the order of dying
        self._unconfirmed: dict[int, None] = {}  # tickets and deliveries of `claim`, in order

    # -- putting and returning ----------------------------------------------------------------

    @since(Feature.QUEUE_JOBS)
    @change(value=PLAIN, delay_ms=DELAY, priority=INTEGER)
    def put_later(self, context: Context, value: V, delay_ms: Duration, priority: int = 0) -> int:
        """Add an item that can be taken after `delay_ms` milliseconds of log time."""
        id = self._put(context, value, priority, ready_at(context, delay_ms))
        self.serve(context)
        return id

    @since(Feature.QUEUE_JOBS)
    @change(values=SEVERAL, priority=INTEGER, delay_ms=maybe(DELAY))
    def put_many(
        self,
        context: Context,
        values: Sequence[V],
        priority: int = 0,
        delay_ms: Duration | None = None,
    ) -> list[int]:
        """Add several items, all or none, and return their ids. With `delay_ms`, they can be taken
        after that time, in ms of log time. Raises `QueueFull`."""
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
    @change(delivery=NATURAL, delay_ms=maybe(DELAY), priority=maybe(INTEGER), reason=PLAIN)
    def retry(
        self,
        context: Context,
        delivery: int,
        delay_ms: Duration | None = None,
        priority: int | None = None,
        reason: Any = None,
    ) -> None:
        """Return the item to the queue, as `release` does, for another attempt: after `delay_ms`,
        and with another priority, if they are given. If this was the last attempt, `dead` has the
        `reason`. Raises `NotHeld`."""
        self._mine(context, delivery)
        id = self._end_delivery(delivery)
        value, before, attempts, _ = self._taken_items.pop(id)
        priority = before if priority is None else priority
        due = ready_at(context, delay_ms)
        self._put_back(context, id, (value, priority, attempts, None), due, reason)
        self.serve(context)

    @since(Feature.QUEUE_UNTAKE)
    @change(delivery=NATURAL)
    def untake(self, context: Context, delivery: int) -> None:
        """Return the item to the queue as if it had never been taken: this delivery was no attempt.
        Raises `NotHeld`."""
        self._mine(context, delivery)
        self._undo_delivery(context, delivery)
        self.serve(context)

    @since(Feature.QUEUE_REMOVE)
    @change(id=NATURAL)
    def remove(self, context: Context, id: int) -> str:
        """Delete the item with this id, whether it is ready, delayed or dead: `"removed"`. Returns
        `"taken"` if a worker has it, which changes nothing, and `"gone"` if there is no such
        item."""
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
    @change(ticket=NATURAL)
    def cancel_unless_id(self, context: Context, ticket: int) -> str:
        """Cancel a request as `cancel` does, for a number that may not be a ticket. Raises
        `InvalidArguments` if it is or was the id of an item, unless it is also an open ticket of
        the caller's session: programs for earlier releases keep tickets as plain integers. Tickets
        of `claim` do not count."""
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
    @change(lease_ms=maybe(POSITIVE), wait=FLAG)
    def claim(
        self, context: Context, lease_ms: Duration | None = None, wait: bool = True
    ) -> tuple[bool, int | None, tuple[int, V, int, int] | None]:
        """Take an item as `take` does. But the caller may die while it waits, so a delivery after a
        wait needs `confirm`: if its lease or session ends before that, it was no attempt."""
        taken, number, item = self.take(context, lease_ms, wait)
        if not taken and number is not None:
            self._unconfirmed[number] = None
        return taken, number, item

    @since(Feature.QUEUE_CONFIRM)
    @change(ticket=NATURAL)
    def confirm(self, context: Context, ticket: int) -> str:
        """End the wait of a `claim`, as `cancel` does. If it returns `"taken"`, the caller has
        received the item, and the delivery counts as an attempt."""
        state = self.cancel(context, ticket)
        self._unconfirmed.pop(ticket, None)
        return state

    # -- items that fail ----------------------------------------------------------------------

    @since(Feature.QUEUE_JOBS)
    @change(attempts=maybe(POSITIVE))
    def limit_attempts(self, context: Context, attempts: int | None) -> int | None:
        """Set how often an item may be taken before it is dead (None: any number of times). Returns
        the old limit. It applies to an item when it next comes back."""
        before, self._attempts = self._attempts, attempts
        return before

    @since(Feature.QUEUE_JOBS)
    @change(delivery=NATURAL, reason=PLAIN)
    def bury(self, context: Context, delivery: int, reason: Any = None) -> None:
        """Make the item dead at once, for a job of which no attempt can succeed. Raises
        `NotHeld`."""
        self._mine(context, delivery)
        id = self._end_delivery(delivery)
        self._mark_dead(context, id, self._taken_items.pop(id), reason)

    @since(Feature.QUEUE_JOBS)
    @change(id=maybe(NATURAL))
    def revive(self, context: Context, id: int | None = None) -> int:
        """Return a dead item to the queue, or all of them, even if it is full. Their attempts begin
        anew. Returns how many there were."""
        dead = self._pop_dead(id)
        for dead_id, (value, priority, _, _) in dead.items():
            self._store(dead_id, (value, priority, 0, None), None)
            context.publish(("put", dead_id), ("item", dead_id))
        self.serve(context)
        return len(dead)

    @since(Feature.QUEUE_JOBS)
    @change(id=maybe(NATURAL))
    def drop(self, context: Context, id: int | None = None) -> int:
        """Delete a dead item, or all of them. Returns how many there were."""
        dead = self._pop_dead(id)
        for dead_id in dead:
            context.publish(("dropped", dead_id), ("item", dead_id))
            self._notify_requester(context, dead_id, GONE)
        return len(dead)

    @since(Feature.QUEUE_JOBS)
    @query(most=maybe(POSITIVE))
    def dead(self, most: int | None = None) -> list[tuple[int, V, int, int, Any]]:
        """`(id, value, priority, attempts, reason)` of the first `most` dead items, in the order of
        dying. `Limits.answer_bytes` does not apply, so pass `most` if there may be many."""
        return [(id, *item) for id, item in first(self._dead.items(), most)]

    # -- the whole queue ----------------------------------------------------------------------

    def snapshot(self) -> Any:
        """See `Items.snapshot`. Unused parts are left out, as older releases do not know them."""
        optional: dict[str, Any] = {}
        if self._attempts is not None:
            optional["attempts"] = self._attempts
        if self._dead:
            optional["dead"] = self._dead.copy()
        if self._unconfirmed:
            optional["unconfirmed"] = [*self._unconfirmed]
        return {**super().snapshot(), **optional}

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

    # -- internals ----------------------------------------------------------------------------

    def end(self, context: Context, number: int, why: str) -> None:
        """See `Numbered.end`."""
        if number in self._unconfirmed and number in self.held:
            context.publish((why, number), number)
            self._undo_delivery(context, number)
        else:
            self._unconfirmed.pop(number, None)
            super().end(context, number, why)

    def _end_delivery(self, number: int) -> int:
        self._unconfirmed.pop(number, None)
        return super()._end_delivery(number)

    def _undo_delivery(self, context: Context, delivery: int) -> None:
        """Return the item of a delivery that was no attempt."""
        id = self._end_delivery(delivery)
        value, priority, attempts, _ = self._taken_items.pop(id)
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
    """The stamp from which on an item with this delay can be taken; None: at once."""
    return stamp_after(context, delay_ms or None)
