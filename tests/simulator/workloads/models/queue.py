"""The model of the queue."""

from typing import Any, NamedTuple, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.grants import outlasting
from tests.simulator.workloads.models.model import (
    CONFIGURED_OTHERWISE,
    INVALID,
    NOT_HELD,
    READS,
    CallContext,
    ObjectModel,
    Refusal,
    Session,
    stamp_after,
    with_defaults,
)

FULL = Refusal("QueueFull")

KEPT_FROM = 10**15
"""A kept request's number is this offset plus its item's ID."""


class Item(NamedTuple):
    """An item. Items are delivered in the order of these tuples."""

    priority: int
    id: int
    value: Any
    attempts: int = 0
    taker: int | None = None  # number of the delivery
    delayed: bool = False  # cannot be taken yet
    due: int | None = None  # the stamp at which a delayed item becomes available
    reason: Any = None  # why it is dead

    @property
    def visible(self) -> tuple[int, Any, int, int]:
        """The item as clients see it."""
        return self.id, self.value, self.priority, self.attempts


class Taker(NamedTuple):
    """A delivery, or a request that waits for an item."""

    number: int
    session: Session
    lease_ms: int | None
    expires: int | None
    item: int | None  # None while it waits
    confirmed: bool = True  # whether the delivery counts as an attempt if it ends by itself
    kept_ms: int | None = None  # the lease that outlasts the session


class ResultRequest(NamedTuple):
    """A request for the result of an item."""

    number: int
    session: Session | None  # None if it is kept
    item: int
    answer: tuple[Any, ...] = ()  # the result, once available
    keep_ms: int | None = None
    expires: int | None = None


class QueueState(NamedTuple):
    """The state: items in the order of delivery, and takers and requests ordered by number."""

    limit: int | None = None
    configured: bool = False
    last: int = 0
    last_item: int = 0
    items: tuple[Item, ...] = ()
    takers: tuple[Taker, ...] = ()
    attempts: int | None = None  # the limit for each item
    dead: tuple[Item, ...] = ()
    requests: tuple[ResultRequest, ...] = ()


class QueueModel(ObjectModel):
    """See `machines.Queue`. The memory limit for kept results is not modeled."""

    kind = "queue"
    initial = QueueState()

    def due(self, state: QueueState) -> list[tuple[int, Any]]:
        """See `ObjectModel.due`: leases and kept requests by their numbers, and delayed items by
        `("item", id)`."""
        numbered: list[Taker | ResultRequest] = [*state.takers, *state.requests]
        leases = sorted((n.expires, n.number) for n in numbered if n.expires is not None)
        delays = [(i.due, ("item", i.id)) for i in state.items if i.due is not None]
        return sorted([*leases, *delays], key=lambda pair: pair[0])

    @override
    def step(
        self, state: QueueState, method: str, arguments: tuple[Any, ...]
    ) -> tuple[QueueState, Any]:
        context, *rest = arguments
        if method in READS["queue"]:
            return state, _query(state, method, rest)
        state, result = _change(state, context, method, rest)
        requests = [r for r in state.requests if r.session or outcome(state, r.number)[0] != "gone"]
        return _deliver_waiting(state._replace(requests=tuple(requests)), context), result


def _change(
    state: QueueState, context: CallContext, method: str, rest: list[Any]
) -> tuple[QueueState, Any]:
    match method, rest:
        case "session_ended", []:
            ending = [t for t in state.takers if t.session == context.session and not t.kept_ms]
            state = _end(state, ending)
            state = state._replace(takers=tuple(outlasting(state.takers, context)))
            requests = tuple(r for r in state.requests if r.session != context.session)
            return state._replace(requests=requests), None
        case "over", [keys]:
            items = [_ready(i) if ("item", i.id) in keys else i for i in state.items]
            takers = [t for key in keys for t in state.takers if t.number == key and t.item]
            requests = tuple(r for r in state.requests if r.number not in keys)
            return _end(state._replace(items=tuple(items), requests=requests), takers), None
        case "configure", [limit]:
            if state.configured:
                return state, False if state.limit == limit else CONFIGURED_OTHERWISE
            return state._replace(limit=limit, configured=True), True
        case "resize", [limit]:
            return state._replace(limit=limit, configured=True), state.limit
        case "limit_attempts", [attempts]:
            return state._replace(attempts=attempts), state.attempts
        case "put", [value, *more]:
            state, ids = _put(state, context, [value], *more)
            return state, ids[0] if type(ids) is list else ids
        case "put_later", [value, delay_ms, *more]:
            state, ids = _put(state, context, [value], sum(more), delay_ms)
            return state, ids[0] if type(ids) is list else ids
        case "put_many", [values, *more]:
            return _put(state, context, values, *more)
        case (("request" | "request_kept"), [value, *more]):
            priority, delay_ms, keep_ms = with_defaults(more, 0, None, None)
            state, ids = _put(state, context, [value], priority, delay_ms)
            if type(ids) is not list:
                return state, ids
            if keep_ms:
                request = ResultRequest(KEPT_FROM + ids[0], None, ids[0], keep_ms=keep_ms)
                return state._replace(requests=(*state.requests, request)), request.number
            request = ResultRequest(state.last + 1, context.session, ids[0])
            return state._replace(
                last=request.number, requests=(*state.requests, request)
            ), request.number
        case (("take" | "claim"), _):
            lease_ms, wait = with_defaults(rest, None, True)
            return _take(state, context, lease_ms, wait, confirmed=method == "take")
        case "remove", [id]:
            found = [item for item in (*state.items, *state.dead) if item.id == id]
            if not found or found[0].taker:
                return state, "taken" if found else "gone"
            left = tuple(item for item in state.items if item.id != id)
            dead = tuple(item for item in state.dead if item.id != id)
            return state._replace(items=left, dead=dead), "removed"
        case "cancel_unless_id", [number]:
            own = [t.number for t in state.takers if t.session == context.session and t.confirmed]
            if number not in own and number in range(1, state.last_item + 1):
                return state, INVALID
            return _finish(state, context, "cancel", rest)
        case "clear", []:
            left = tuple(item for item in state.items if item.taker)
            return state._replace(items=left), len(state.items) - len(left)
        case (("revive" | "drop"), _):
            chosen = [i for i in state.dead if not rest or rest[0] in (None, i.id)]
            state = state._replace(dead=tuple(i for i in state.dead if i not in chosen))
            if method == "revive":
                state = _with(state, *(item._replace(attempts=0, reason=None) for item in chosen))
            return state, len(chosen)
        case "collect", [number, *give_up]:
            owners = [r.session for r in state.requests if r.number == number]
            if owners not in ([], [None], [context.session]):
                return state, NOT_HELD
            stays = owners == [None] or outcome(state, number)[0] in ("waiting", "dead")
            if stays and not any(give_up):
                return state, outcome(state, number)
            requests = tuple(r for r in state.requests if r.number != number)
            return state._replace(requests=requests), outcome(state, number)
    return _finish(state, context, method, rest)


def _put(
    state: QueueState,
    context: CallContext,
    values: Any,
    priority: int = 0,
    delay_ms: int | None = None,
) -> tuple[QueueState, Any]:
    """Add items. The result is a list of their IDs."""
    if state.limit is not None and len(state.items) + len(values) > state.limit:
        return state, FULL
    last, due = state.last_item, stamp_after(context.stamp, delay_ms or None)
    ids = [last + place for place in range(1, len(values) + 1)]
    items = [
        Item(priority, id, value, delayed=bool(delay_ms), due=due)
        for id, value in zip(ids, values, strict=True)
    ]
    return _with(state._replace(last_item=last + len(values)), *items), ids


def _with(state: QueueState, *items: Item) -> QueueState:
    """Return the state with these items added."""
    return state._replace(items=tuple(sorted((*state.items, *items), key=lambda i: i[:2])))


def _ready(item: Item) -> Item:
    return item._replace(delayed=False, due=None)


def _finish(
    state: QueueState, context: CallContext, method: str, rest: list[Any]
) -> tuple[QueueState, Any]:
    """Handle the methods that take a delivery number."""
    number = rest[0] if rest else None
    takers = [taker for taker in state.takers if taker.number == number]
    others = [taker for taker in takers if taker.session != context.session]
    if method in ("cancel", "confirm"):
        if others:
            return state, NOT_HELD
        if not takers:
            return state, "gone"
        if not takers[0].item:
            return _end(state, takers), "cancelled"
        return _confirmed(state, takers[0]) if method == "confirm" else state, "taken"
    if others or not takers or not takers[0].item:
        return state, NOT_HELD
    (item,) = (i for i in state.items if i.taker == number)
    without = state._replace(
        items=tuple(i for i in state.items if i != item),
        takers=tuple(t for t in state.takers if t != takers[0]),
    )
    match method, rest:
        case (("acknowledge" | "answer"), [_, *result]):
            answer = tuple(result) or (None,)
            requests = tuple(
                r._replace(answer=answer, expires=stamp_after(context.stamp, r.keep_ms))
                if r.item == item.id
                else r
                for r in state.requests
            )
            return without._replace(requests=requests), None
        case "bury", [_, *why]:
            return _died(without, item, *why), None
        case "release", [_]:
            return _end(_confirmed(state, takers[0]), [takers[0]._replace(confirmed=True)]), None
        case "untake", [_]:
            return _with(without, item._replace(taker=None, attempts=item.attempts - 1)), None
        case "retry", [_, *more]:
            delay_ms, priority, reason = with_defaults(more, None, None, None)
            item = item._replace(priority=item.priority if priority is None else priority)
            if _out_of_attempts(state, item):
                return _died(without, item, reason), None
            due = stamp_after(context.stamp, delay_ms or None)
            retried = item._replace(taker=None, delayed=bool(delay_ms), due=due)
            return _with(without, retried), None
        case (("renew" | "keep_alive"), [_, *lease]):
            expires = stamp_after(context.stamp, lease[0] if lease else None)
            renewed = takers[0]._replace(expires=expires)
            if method == "keep_alive":
                renewed = renewed._replace(kept_ms=lease[0])
            after = tuple(renewed if t.number == number else t for t in state.takers)
            return state._replace(takers=after), expires
    raise InvalidHistory(f"a queue has no {method}{tuple(rest)!r}")


def _confirmed(state: QueueState, taker: Taker) -> QueueState:
    takers = tuple(t._replace(confirmed=True) if t == taker else t for t in state.takers)
    return state._replace(takers=takers)


def _out_of_attempts(state: QueueState, item: Item) -> bool:
    return state.attempts is not None and item.attempts >= state.attempts


def _died(state: QueueState, item: Item, reason: Any = None) -> QueueState:
    return state._replace(dead=(*state.dead, item._replace(taker=None, reason=reason)))


def outcome(state: QueueState, number: int) -> tuple[str, Any]:
    """Return a request's status."""
    for request in state.requests:
        if request.number == number:
            if request.answer:
                return "answered", request.answer[0]
            for item in state.dead:
                if item.id == request.item:
                    return "dead", (item.id, item.reason)
            if any(item.id == request.item for item in state.items):
                return "waiting", request.item
    return "gone", None


def _take(
    state: QueueState, context: CallContext, lease_ms: int | None, wait: bool, confirmed: bool
) -> tuple[QueueState, Any]:
    number = state.last + 1
    taker = Taker(number, context.session, lease_ms, None, None, confirmed)
    after = _deliver_waiting(state._replace(last=number, takers=(*state.takers, taker)), context)
    for item in after.items:
        if item.taker == number:
            return _confirmed(after, after.takers[-1]), (True, number, item.visible)
    return (after, (False, number, None)) if wait else (state, (False, None, None))


def _end(state: QueueState, takers: list[Taker]) -> QueueState:
    """End these deliveries. Their items are available again, or dead."""
    left = tuple(taker for taker in state.takers if taker not in takers)
    state = state._replace(takers=left)
    for taker in takers:
        for item in [i for i in state.items if i.taker == taker.number]:
            state = state._replace(items=tuple(i for i in state.items if i != item))
            back = item._replace(taker=None)
            if not taker.confirmed:
                state = _with(state, back._replace(attempts=item.attempts - 1))
            else:
                state = _died(state, item) if _out_of_attempts(state, item) else _with(state, back)
    return state


def _deliver_waiting(state: QueueState, context: CallContext) -> QueueState:
    """Deliver available items to waiting requests, both in order."""
    while True:
        ready = [item for item in state.items if item.taker is None and not item.delayed]
        waiting = [taker for taker in state.takers if taker.item is None]
        if not ready or not waiting:
            return state
        item, taker = ready[0], waiting[0]
        taken = item._replace(attempts=item.attempts + 1, taker=taker.number)
        delivery = taker._replace(item=item.id, expires=stamp_after(context.stamp, taker.lease_ms))
        state = state._replace(
            items=tuple(taken if i == item else i for i in state.items),
            takers=tuple(delivery if t == taker else t for t in state.takers),
        )


def _query(state: QueueState, method: str, rest: list[Any]) -> Any:
    ready = [item for item in state.items if item.taker is None and not item.delayed]
    deliveries = [taker for taker in state.takers if taker.item is not None]
    waiting = [taker for taker in state.takers if taker.item is None]
    match method, rest:
        case "limit", []:
            return state.limit
        case "size", []:
            return len(state.items)
        case "ready", []:
            return len(ready)
        case "taken", []:
            return len(deliveries)
        case "dead", _:
            return [
                (*item.visible, item.reason) for item in state.dead[: rest[0] if rest else None]
            ]
        case "outcome", [number]:
            return outcome(state, number)
        case "peek", _:
            return [item.visible for item in ready[: rest[0] if rest else 1]]
        case "item", [id]:
            found = [(i.value, i.priority, i.attempts, i.taker) for i in state.items if i.id == id]
            return found[0] if found else None
        case "deliveries", _:
            rows = [
                (taker.number, taker.item, taker.expires, taker.session) for taker in deliveries
            ]
            return rows[: rest[0]] if rest else rows
        case "waiters", _:
            wait_queue = [(taker.number, taker.session) for taker in waiting]
            return wait_queue[: rest[0]] if rest else wait_queue
        case "state", [number]:
            for item in state.items:
                if item.taker == number:
                    return "taken", item.visible
            numbers = [taker.number for taker in waiting]
            return ("waiting", numbers.index(number)) if number in numbers else ("gone", None)
    raise InvalidHistory(f"a queue has no {method}{tuple(rest)!r}")
