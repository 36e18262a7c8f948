"""The replicated queue: jobs, and their results for the callers that requested them."""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import NotHeld, QueueFull
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import BySession, natural, session_of, whole_ms
from paxos_ray.machines.standard.leases import GONE, WAITING
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.queue_jobs import DEAD, Jobs, ready_at
from paxos_ray.machines.values.argument_kinds import (
    DELAY,
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    V,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import MAX_DEPTH, is_plain, size_of

# The three numbers below are part of `Feature.KEPT_REQUESTS`: with other values, a log would replay
# differently.

KEPT_FROM: Final = 10**15
"""The numbers of kept requests are above this. Programs store them and pass them on, like ids, so
no id may have the same value."""

KEPT_BYTES: Final = 256 << 20
"""The maximum bytes of kept requests and their results in one queue."""

REQUEST_BYTES: Final = 1 << 10
"""The bytes that a kept request counts as, without its result."""

ANSWERED = "answered"

_PART_BYTES = 16  # of each element of a collection, besides its text or bytes
_NO_ROOM = f"the kept results of the queue would exceed {KEPT_BYTES >> 20} MiB"

ResultRequest = tuple[tuple[int, ...], int, tuple[Any] | None]
"""`(session, id, answer)`: the session that waits for the result of the item `id`, and the result
in a tuple, once it is answered. The session of a kept request is `()`."""

KeptRequest = tuple[int, int | None, int]
"""`(keep_ms, expires, bytes)` of a kept request; `expires` is None until it is answered."""


class Queue(Jobs[V]):
    """A `request` puts an item whose result the session gets. It is answered by whichever session
    acknowledges the item. Like a grant, it has a number, and ends with its session. A *kept*
    request belongs to no session, and ends a stated time after it was answered.

    Further events, with the number of a request as key: `("answered", number)`; `("dead",
    number)`; `("gone", number)` when its item was removed, or the request has ended by itself.
    """

    __slots__ = ("_kept", "_kept_bytes", "_request_by_item", "_requests")

    kind = "queue"

    def __init__(self) -> None:
        super().__init__()
        self._requests: dict[int, ResultRequest] = {}  # by number
        self._request_by_item: dict[int, int] = {}  # id of an item -> number of its request
        self._kept: dict[int, KeptRequest] = {}  # by number
        self._kept_bytes = 0

    @since(Feature.QUEUE_JOBS)
    @change(value=PLAIN, priority=INTEGER, delay_ms=maybe(DELAY))
    def request(
        self, context: Context, value: V, priority: int = 0, delay_ms: Duration | None = None
    ) -> int:
        """Add an item whose result this session will collect. Returns the number of the request.
        Raises `QueueFull`."""
        id = self._put(context, value, priority, ready_at(context, delay_ms))
        self._last = number = self._last + 1
        session = tuple(context.session)
        self._owned.add(session, number)
        self._requests[number], self._request_by_item[id] = (session, id, None), number
        self.serve(context)
        return number

    @since(Feature.KEPT_REQUESTS)
    @change(value=PLAIN, priority=INTEGER, delay_ms=maybe(DELAY), keep_ms=maybe(POSITIVE))
    def request_kept(
        self,
        context: Context,
        value: V,
        priority: int = 0,
        delay_ms: Duration | None = None,
        keep_ms: Duration | None = None,
    ) -> int:
        """Add an item whose result is wanted, and return the number of the request.

        Without `keep_ms`, the request ends with this session. With it, any process can collect the
        result, any number of times, for `keep_ms` after the item was answered. Raises `QueueFull`,
        also if the queue has no room for more kept results."""
        keep_ms = whole_ms(keep_ms)
        if keep_ms is None:
            return self.request(context, value, priority, delay_ms)
        if not self._can_keep(REQUEST_BYTES):
            raise QueueFull(
                f"{_NO_ROOM}: wait until some expire, or end some with collect(…, give_up=True)"
            )
        id = self._put(context, value, priority, ready_at(context, delay_ms))
        number = KEPT_FROM + id
        self._requests[number], self._request_by_item[id] = ((), id, None), number
        self._keep(number, (keep_ms, None, REQUEST_BYTES))
        self.serve(context)
        return number

    @since(Feature.QUEUE_JOBS)
    @change(delivery=NATURAL, result=PLAIN)
    def answer(self, context: Context, delivery: int, result: Any) -> None:
        """Acknowledge a delivery, with a result for the caller that requested the item, if one did.
        If the result is to be kept and there is no room for it, the item is dead instead, with that
        reason. Raises `NotHeld`."""
        id = self._mine(context, delivery)[1]
        if self._request_by_item.get(id) in self._kept and not self._can_keep(
            _result_bytes(result)
        ):
            self.bury(context, delivery, f"a result that cannot be stored: {_NO_ROOM}")
        else:
            self._done(context, delivery, result)

    @since(Feature.QUEUE_JOBS)
    @query(number=NATURAL)
    def outcome(self, number: int) -> tuple[str, Any]:
        """The state of a request: `("answered", result)`; `("waiting", id)` with the id of its
        item; `("dead", (id, reason))`; or `("gone", None)` if the item was removed, or there is no
        such request."""
        _, id, answer = self._requests.get(number, ((), -1, None))
        if answer is not None:
            return ANSWERED, answer[0]
        if id in self._dead:
            return DEAD, (id, self._dead[id][3])
        if id in self._items or id in self._taken_items:
            return WAITING, id
        return GONE, None

    @since(Feature.QUEUE_JOBS)
    @change(number=NATURAL, give_up=FLAG)
    def collect(self, context: Context, number: int, give_up: bool = False) -> tuple[str, Any]:
        """The `outcome` of a request, which ends if it was answered or its item is gone, unless it
        is kept. With `give_up` it ends in any case, and its item stays in the queue. Raises
        `NotHeld` for another session's request."""
        outcome = self.outcome(number)
        if number in self._kept:
            if give_up:
                self.end(context, number, GONE)  # other processes may wait for it
        elif number in self._requests:
            if self._requests[number][0] != context.session:
                raise NotHeld(f"request {number} belongs to another session")
            if give_up or outcome[0] in (ANSWERED, GONE):
                self._forget(context, number)
        return outcome

    # -- the whole queue ----------------------------------------------------------------------

    @change()
    def clear(self, context: Context) -> int:
        """Remove all items that are not taken, dead ones excepted. Returns how many."""
        requested = [id for id in self._request_by_item if id in self._items]
        dropped = super().clear(context)
        for id in requested:
            self._notify_requester(context, id, GONE)
        return dropped

    def snapshot(self) -> Any:
        """See `Jobs.snapshot`."""
        optional: dict[str, Any] = {}
        if self._requests:
            optional["requests"] = self._requests.copy()
        if self._kept:
            optional["kept"] = self._kept.copy()
        return {**super().snapshot(), **optional}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        super().load(snapshot)
        for number, (keep_ms, expires, size) in snapshot.get("kept", {}).items():
            expires = None if expires is None else natural(expires)
            assert number in snapshot["requests"]
            self._keep(number, (natural(keep_ms), expires, natural(size)))
        owned = []
        for number, (session, id, answer) in snapshot.get("requests", {}).items():
            assert answer is None or is_plain(answer[0])
            if number in self._kept:
                assert session == () and number == KEPT_FROM + natural(id)
            else:
                assert natural(number) <= self._last
                session = session_of(session)
                owned.append(number)
            self._requests[number] = session, natural(id), answer
            if answer is None and (
                id in self._dead or id in self._items or id in self._taken_items
            ):
                self._request_by_item[id] = number
        if owned:
            self._owned = BySession()  # in the order of all numbers, see `BySession.ending`
            for number in sorted((*self.held, *self.waiting, *owned)):
                request = (
                    self.held.get(number) or self.waiting.get(number) or self._requests[number]
                )
                self._owned.add(request[0], number)

    # -- internals ----------------------------------------------------------------------------

    def end(self, context: Context, number: int, why: str) -> None:
        """See `Numbered.end`."""
        if number in self._requests:
            context.publish((GONE, number), number)
            self._forget(context, number)
        else:
            super().end(context, number, why)

    def _done(self, context: Context, delivery: int, result: Any = None) -> int:
        id = super()._done(context, delivery)
        number = self._request_by_item.get(id)
        if number is not None:
            session, *_ = self._requests[number]
            self._requests[number] = session, id, (result,)
            if number in self._kept:
                keep_ms, _, size = self._kept[number]
                self._kept_bytes -= size
                self._keep(number, (keep_ms, context.stamp + keep_ms, size + _result_bytes(result)))
            self._notify_requester(context, id, ANSWERED)
        return id

    def _notify_requester(self, context: Context, id: int, outcome: str) -> None:
        """See `Jobs._notify_requester`. The outcome is final unless the item is dead."""
        number = self._request_by_item.get(id)
        if number is not None:
            context.publish((outcome, number), number)
            if outcome == GONE and number in self._kept:
                self._forget(context, number)
            elif outcome != DEAD:
                del self._request_by_item[id]

    def _can_keep(self, size: int) -> bool:
        return self._kept_bytes + size <= KEPT_BYTES

    def _keep(self, number: int, kept: KeptRequest) -> None:
        """Store a kept request. It expires as a lease does."""
        self._kept[number] = _, expires, size = kept
        self._kept_bytes += size
        self._lease(number, expires)

    def _forget(self, context: Context, number: int) -> None:
        session, id, _ = self._requests.pop(number)
        self._request_by_item.pop(id, None)
        if number in self._kept:
            if not self._can_keep(REQUEST_BYTES):
                context.publish(("room",), "room")
            _, expires, size = self._kept.pop(number)
            self._kept_bytes -= size
            self._end_lease(number, expires)
        else:
            self._owned.remove(session, number)


def _result_bytes(result: Any) -> int:
    """The approximate bytes of a result. It decides which results are refused, so it changes only
    with a feature level."""
    size = size_of((result,), MAX_DEPTH + 1)  # in a tuple, as a single text is not measured
    if size is None:
        return KEPT_BYTES
    parts, text_bytes, *_ = size
    return (parts - 2) * _PART_BYTES + text_bytes
