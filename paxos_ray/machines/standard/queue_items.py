"""The queue's items, which are taken by priority with a lease and removed when acknowledged."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from paxos_ray.machines.context import MANY_EVENTS, Context
from paxos_ray.machines.errors import ConfiguredOtherwise, NotHeld, QueueFull
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import (
    check_quota,
    ending_limit,
    first,
    natural,
    session_of,
    stamp_after,
    whole_ms,
)
from paxos_ray.machines.standard.leases import GONE, WAITING, LeasedObject
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.standard.offers import earliest
from paxos_ray.machines.standard.roles import Ends
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.paged_snapshot import Frozen, thaw
from paxos_ray.machines.values.reprs import describe_number

TAKEN = "taken"

# Items, deliveries and waiters are plain tuples because there may be millions of them. Python's
# garbage collector skips plain tuples of numbers and strings, but not named tuples.

Item = tuple[Any, int, int, int | None]
"""An item: `(value, priority, attempts, delivery)`.

`attempts` is how many times it has been taken. `delivery` is its current delivery, or None.
"""

Delivery = tuple[tuple[int, ...], int, int | None]
"""A delivery: `(session, id, expires)`.

The session holds the item until the stamp `expires` or, if that is None, until the session ends.
"""

ItemWaiter = tuple[tuple[int, ...], int | None]
"""A request that is waiting for an item: `(session, lease_ms)`."""


PRODUCE: Final = replace(roles.WRITE, is_key_optional=True, effect=roles.Effect.ADD)
ADJUST: Final = replace(roles.SET, is_key_optional=True)
REMOVE: Final = replace(ADJUST, is_cleanup=True, ends=Ends.ANY)
CLEAR: Final = replace(REMOVE, effect=roles.Effect.CLEAR)
RELEASE_WITH_DATA: Final = replace(roles.RELEASE, is_cleanup=False)


class Items[V = Any](LeasedObject):
    """The queue's base class.

    Each `take` is assigned a number that is higher than all earlier ones. The number is the ticket
    while the request waits, and the *delivery* once it has an item. An unacknowledged item returns
    to its original place when the lease expires or the session ends. After that, only its next
    delivery is valid.

    Items are taken by priority, lowest first, and then in insertion order. A delayed item is in the
    queue but cannot be taken until it is due. Waiting requests are served in order. An item is
    returned as `(id, value, priority, attempts)`, where `attempts` is how many times it has been
    taken, including this time.

    The queue publishes these events:

    - With the key `("item", id)`: `("put", id)`, `("done", id)`, `("cleared", id)`, and
      `("returned", id)` when the item is released or its lease or session ends.
    - With the number as the key: `("expired", number)`, `("ended", number)`,
      `("cancelled", number)`, and `("taken", number, item)` if the request had to wait.
    - With the key `"room"`: `("room",)` when the queue is no longer full.
    - With the key `"empty"`: `("empty",)` when no items are left, not even taken ones.
    """

    __slots__ = (
        "_configured",
        "_delayed",
        "_due_by_id",
        "_items",
        "_last_item",
        "_limit",
        "_ready",
        "_taken_items",
    )

    held: dict[int, Delivery]  # keyed by number, in order
    waiting: Pages[int, ItemWaiter]  # empty while any items are ready
    _granted = TAKEN
    _number_noun = "ticket"

    def __init__(self) -> None:
        super().__init__()
        self._configured = False
        self._limit: int | None = None
        self._last_item = 0  # the highest item ID
        self._items: Pages[int, Item] = Pages()  # items that are not taken, by ID
        self._ready: Pages[tuple[int, int], None] = Pages()  # ready items, as (priority, id)
        self._delayed: Pages[tuple[int, int], None] = Pages()  # delayed items, as (due, id)
        self._due_by_id: Pages[int, int] = Pages()  # delayed items, as id -> due
        self._taken_items: dict[int, Item] = {}  # taken items, by ID

    @change(roles.CONFIGURE, limit=maybe(POSITIVE))
    def configure(self, context: Context, limit: int | None) -> bool:
        """Set the queue's capacity, unless it is already configured.

        Args:
            limit: Maximum number of items, including taken ones, or None for no limit.

        Returns:
            True if the limit was set, or False if it was already set to this value.

        Raises:
            ConfiguredOtherwise: The limit was already set to a different value.
        """
        if self._configured:
            if self._limit != limit:
                raise ConfiguredOtherwise(
                    f"the limit is {describe_number(self._limit)}, not {describe_number(limit)}"
                )
            return False
        self.resize(context, limit)
        return True

    @change(ADJUST, limit=maybe(POSITIVE))
    def resize(self, context: Context, limit: int | None) -> int | None:
        """Change the queue's capacity and return the previous limit.

        Items in excess of the new limit stay in the queue.

        Args:
            limit: Maximum number of items, including taken ones, or None for no limit.
        """
        before, was_full = self._limit, self._is_full()
        self._configured, self._limit = True, limit
        if was_full and not self._is_full():
            context.publish(("room",), "room")
        return before

    @change(PRODUCE, value=PLAIN, priority=INTEGER)
    def put(self, context: Context, value: V, priority: int = 0) -> int:
        """Add an item without waiting for capacity and return its ID.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.

        Raises:
            QueueFull: The queue is full.
        """
        id = self._put(context, value, priority, None)
        self.serve(context)
        return id

    @change(roles.REQUEST, lease_ms=maybe(POSITIVE), wait=FLAG)
    def take(
        self, context: Context, lease_ms: Duration | None = None, wait: bool = True
    ) -> tuple[bool, int | None, tuple[int, V, int, int] | None]:
        """Request the next item without waiting for one to become available.

        Acknowledge the item before the session ends or the lease expires.

        Args:
            lease_ms: Maximum time to hold the item after delivery, in milliseconds of log time. By
                default, there is no lease.
            wait: Join the wait queue if no item is ready. Defaults to True.

        Returns:
            `(True, delivery, item)` if an item is ready. Otherwise, `(False, ticket, None)`, or
            `(False, None, None)` if `wait` is False.
        """
        ready = bool(self._ready)
        if not ready and not wait:
            return False, None, None
        self._last = number = self._last + 1
        session, lease_ms = tuple(context.session), whole_ms(lease_ms)
        self._owned.add(session, number)
        if not ready:
            self.waiting[number] = session, lease_ms
            return False, number, None
        return True, number, self._deliver(number, session, lease_ms, context.stamp)

    @change(roles.RELEASE, delivery=NATURAL)
    def acknowledge(self, context: Context, delivery: int) -> None:
        """Mark an item as done and remove it from the queue.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.

        Raises:
            NotHeld: The delivery has ended or belongs to another session. Another session may have
                taken the item.
        """
        self._done(context, delivery)

    @change(roles.RELEASE, delivery=NATURAL)
    def release(self, context: Context, delivery: int) -> None:
        """Return a taken item to the queue.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
        self._mine(context, delivery)
        self._put_back(context, *self._end_delivery(delivery), due=None)
        self.serve(context)

    @change(roles.RENEW, delivery=NATURAL, lease_ms=maybe(POSITIVE))
    def renew(
        self, context: Context, delivery: int, lease_ms: Duration | None = None
    ) -> int | None:
        """Renew the lease on a taken item.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.
            lease_ms: Time from now until the lease expires, in milliseconds of log time. By
                default, it lasts until the session ends.

        Returns:
            The stamp at which the lease expires, or None if `lease_ms` is None.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
        session, id, before = self._mine(context, delivery)
        expires = stamp_after(context, lease_ms)
        self._end_lease(delivery, before)
        self._lease(delivery, expires)
        self.held[delivery] = session, id, expires
        return expires

    @change(CLEAR)
    def clear(self, context: Context) -> int:
        """Remove all items that are not taken and return how many were removed."""
        was_full, dropped = self._is_full(), len(self._items)
        if dropped > MANY_EVENTS:
            context.miss()
        else:
            for _, id in (*self._ready, *self._delayed):
                context.publish(("cleared", id), ("item", id))
        for part in (self._items, self._ready, self._delayed, self._due_by_id):
            release(part)
        self._items, self._ready, self._delayed, self._due_by_id = (
            Pages(),
            Pages(),
            Pages(),
            Pages(),
        )
        if dropped:
            self._publish_shrunk(context, was_full)
        return dropped

    @property
    def activity(self) -> tuple[int, int, int]:
        """A value that changes whenever an item is added, taken or removed."""
        return self._last_item, len(self._items), len(self._taken_items)

    @query()
    def limit(self) -> int | None:
        """Return the maximum number of items, or None if there is no limit."""
        return self._limit

    @query()
    def size(self) -> int:
        """Return the number of items, including taken ones."""
        return len(self._items) + len(self._taken_items)

    @query()
    def ready(self) -> int:
        """Return the number of items that are ready to be taken."""
        return len(self._ready)

    @query()
    def taken(self) -> int:
        """Return the number of items that are taken but not yet acknowledged."""
        return len(self.held)

    @query(most=POSITIVE)
    def peek(self, most: int = 1) -> list[tuple[int, V, int, int]]:
        """Return the next items in the order in which they would be taken.

        Args:
            most: Maximum number of items to return. Defaults to 1.

        Returns:
            A list of `(id, value, priority, attempts)` tuples.
        """
        return [public_item(id, self._items[id]) for _, id in first(self._ready, most)]

    @query(id=NATURAL)
    def item(self, id: int) -> tuple[V, int, int, int | None] | None:
        """Look up an item by its ID.

        Args:
            id: The item's ID.

        Returns:
            `(value, priority, attempts, delivery)`, or None if there is no such item. `attempts` is
            how many times the item has been taken. `delivery` is its current delivery, or None if
            it is not taken.
        """
        item: Item | None = self._taken_items.get(id) or self._items.get(id)
        return item

    @query(most=maybe(POSITIVE))
    def deliveries(
        self, most: int | None = None
    ) -> list[tuple[int, int, int | None, tuple[int, ...]]]:
        """Return `(delivery, id, expires, session)` for each current delivery, in order.

        Args:
            most: Maximum number of deliveries to return. By default, returns all of them.
        """
        return [
            (number, id, expires, session)
            for number, (session, id, expires) in first(self.held.items(), most)
        ]

    @query(most=maybe(POSITIVE))
    def waiters(self, most: int | None = None) -> list[tuple[int, tuple[int, ...]]]:
        """Return `(ticket, session)` for each waiting request, in order.

        Args:
            most: Maximum number of requests to return. By default, returns all of them.
        """
        return [(number, session) for number, (session, _) in first(self.waiting.items(), most)]

    @query(number=NATURAL)
    def state(self, number: int) -> tuple[str, Any]:
        """Return the state of a ticket or delivery.

        Args:
            number: The ticket or delivery.

        Returns:
            `("taken", item)`, `("waiting", position)` or `("gone", None)`. `position` is the number
            of requests ahead of this one.
        """
        taken = self.held.get(number)
        if taken is not None:
            return TAKEN, public_item(taken[1], self._taken_items[taken[1]])
        if number in self.waiting:
            return WAITING, self.waiting.position(number)
        return GONE, None

    def due(self) -> int | None:
        """Return the stamp at which a lease next expires or an item becomes ready, or None."""
        if not self._delayed:
            return super().due()
        return earliest(super().due(), self._delayed.first()[0][0])

    def tick(self, context: Context) -> None:
        """End expired leases, mark due items as ready and serve waiting requests."""
        after_now: Any = (context.stamp + 1,)
        for (due, id), _ in list(
            first(self._delayed.items(None, after_now), ending_limit(context))
        ):
            del self._delayed[due, id], self._due_by_id[id]
            self._ready[self._items[id][1], id] = None
        super().tick(context)

    def ahead(self) -> tuple[Pages[tuple[int, int], None], Pages[int, Item]]:
        """Return copies of the ready items' ordered `(priority, id)` index and the items by ID."""
        return self._ready.copy(), self._items.copy()

    def snapshot(self) -> Any:
        """Return the limit, the last number and ID, the items, the deliveries and the waiters."""
        delayed = {"later": [*self._delayed]} if self._delayed else {}
        kept_alive = {"kept alive": self._kept_alive.copy()} if self._kept_alive else {}
        return {
            **delayed,
            **kept_alive,
            "configured": self._configured,
            "limit": self._limit,
            "last": (self._last, self._last_item),
            "items": Frozen(self._items, self._taken_items),
            "taken": self.held.copy(),
            "waiting": Frozen(self.waiting),
        }

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        limit = snapshot["limit"]
        self._limit = None if limit is None else natural(limit)
        self._configured = snapshot["configured"]
        assert type(self._configured) is bool
        self._last, self._last_item = map(natural, snapshot["last"])
        for due, id in snapshot.get("later", ()):
            self._delayed[natural(due), natural(id)] = None
            self._due_by_id[id] = due
        delayed = frozenset(self._due_by_id)
        for ids, columns in thaw(snapshot["items"], 4):
            self._load_items(ids, columns, delayed)
        for numbers, columns in thaw(snapshot["taken"], 3):
            for number, session, id, expires in zip(numbers, *columns, strict=True):
                expires = None if expires is None else natural(expires)
                assert natural(number) <= self._last and self._taken_items[id][3] == number
                self.held[number] = session_of(session), id, expires
                self._lease(number, expires)
                self._owned.add(self.held[number][0], number)
        for numbers, columns in thaw(snapshot["waiting"], 2):
            for number, session, lease_ms in zip(numbers, *columns, strict=True):
                lease_ms = None if lease_ms is None else natural(lease_ms)
                assert natural(number) <= self._last
                self.waiting[number] = session_of(session), lease_ms
                self._owned.add(self.waiting[number][0], number)
        self._load_kept_alive(snapshot.get("kept alive", {}))
        assert len(self._taken_items) == len(self.held)
        assert not (self._ready and self.waiting)

    def _load_items(
        self, ids: Sequence[Any], columns: list[tuple[Any, ...]], delayed: frozenset[int]
    ) -> None:
        values, priorities, attempts, numbers = columns
        assert all(map(is_plain, values)) and {type(priority) for priority in priorities} <= {int}
        assert all(natural(id) <= self._last_item for id in ids)
        assert all(natural(count) >= 0 for count in attempts)
        items = list(zip(*columns, strict=True))
        if numbers.count(None) == len(ids):
            self._items.extend(ids, items)
        else:
            for id, item in zip(ids, items, strict=True):
                (self._items if item[3] is None else self._taken_items)[id] = item
        ready = sorted(
            (priority, id)
            for priority, id, number in zip(priorities, ids, numbers, strict=True)
            if number is None and id not in delayed
        )
        self._ready.extend(ready, [None] * len(ready))

    def _put(self, context: Context, value: Any, priority: int, due: int | None) -> int:
        """Add an item that is ready at the stamp `due` (None means now), and return its ID."""
        check_quota(context)
        if self._is_full():
            raise QueueFull(f"the queue is full: it holds {self.size()} items")
        self._last_item = id = self._last_item + 1
        self._store(id, (value, priority, 0, None), due)
        context.publish(("put", id), ("item", id))
        return id

    def _store(self, id: int, item: Item, due: int | None) -> None:
        self._items[id] = item
        if due is None:
            self._ready[item[1], id] = None
        else:
            self._delayed[due, id], self._due_by_id[id] = None, due

    def _done(self, context: Context, delivery: int) -> int:
        """Remove this delivery's item and return its ID. Raises `NotHeld`."""
        self._mine(context, delivery)
        was_full = self._is_full()
        id, _ = self._end_delivery(delivery)
        context.publish(("done", id), ("item", id))
        self._publish_shrunk(context, was_full)
        return id

    def _is_full(self) -> bool:
        return self._limit is not None and self.size() >= self._limit

    def _mine(self, context: Context, number: int) -> Delivery:
        taken = self.held.get(number)
        if taken is not None and taken[0] == context.session:
            return taken
        if taken is not None:
            raise NotHeld(f"delivery {number} belongs to another session")
        if number in self.waiting:
            raise NotHeld(f"ticket {number} is still waiting")
        state = "has ended" if number <= self._last else "never existed"
        raise NotHeld(f"delivery {describe_number(number)} {state}")

    def reassign(self, number: int, session: tuple[int, ...], expires: int) -> None:
        """See `LeasedObject.reassign`."""
        _, id, _ = self.held[number]
        self.held[number] = session, id, expires

    def serve(self, context: Context) -> None:
        """Deliver ready items to waiting requests, in order."""
        while self.waiting and self._ready:
            number, (session, lease_ms) = self.waiting.first()
            del self.waiting[number]
            item = self._deliver(number, session, lease_ms, context.stamp)
            context.publish((TAKEN, number, item), number)

    def _deliver(
        self, number: int, session: tuple[int, ...], lease_ms: int | None, stamp: int
    ) -> tuple[int, Any, int, int]:
        head, _ = self._ready.first()
        self._ready.pop(head)
        priority, id = head
        value, _, attempts, _ = self._items.pop(id)
        attempts += 1
        self._taken_items[id] = value, priority, attempts, number
        expires = None if lease_ms is None else stamp + lease_ms
        self.held[number] = session, id, expires
        self._lease(number, expires)
        return id, value, priority, attempts

    def _end_delivery(self, number: int) -> tuple[int, Item]:
        """End a delivery. Removes its item from the queue, and returns it with its ID."""
        session, id, expires = self.held.pop(number)
        self._forget_grant(number, expires)
        self._owned.remove(session, number)
        value, priority, attempts, _ = self._taken_items.pop(id)
        return id, (value, priority, attempts, None)

    def _put_back(self, context: Context, id: int, item: Item, due: int | None) -> None:
        """Requeue an item whose delivery has ended."""
        self._store(id, item, due)
        context.publish(("returned", id), ("item", id))

    def end(self, context: Context, number: int, why: str) -> None:
        """Requeue a delivery's item, or drop a waiting request."""
        context.publish((why, number), number)
        if number in self.held:
            self._put_back(context, *self._end_delivery(number), due=None)
        else:
            session, _ = self.waiting.pop(number)
            self._owned.remove(session, number)

    def _publish_shrunk(self, context: Context, was_full: bool) -> None:
        """After removing items, publish an event if the queue is no longer full or is empty."""
        if was_full and not self._is_full():
            context.publish(("room",), "room")
        if not self.size():
            context.publish(("empty",), "empty")


def public_item(id: int, item: Item) -> tuple[int, Any, int, int]:
    """Convert an item to the form that callers receive."""
    value, priority, attempts, _ = item
    return id, value, priority, attempts
