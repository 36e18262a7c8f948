"""The replicated queue: jobs, and their results for the callers that requested them."""

from dataclasses import replace
from typing import Any, Final

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import NotHeld, QueueFull
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import BySession, natural, session_of, whole_ms
from paxos_ray.machines.standard.leases import GONE, WAITING
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.queue_items import CLEAR, PRODUCE, RELEASE_WITH_DATA
from paxos_ray.machines.standard.queue_jobs import DEAD, Jobs, ready_at
from paxos_ray.machines.values.argument_kinds import (
    DELAY,
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import MAX_DEPTH, is_plain, size_of

# The three numbers below are part of `Feature.KEPT_REQUESTS`. Changing them would change how a log
# replays.

KEPT_FROM: Final = 10**15
"""Kept requests have numbers above this value.

Programs store these numbers and pass them around like item IDs, so the two must never collide.
"""

KEPT_BYTES: Final = 256 << 20
"""The maximum total size of kept requests and their results in one queue, in bytes."""

REQUEST_BYTES: Final = 1 << 10
"""The size charged for a kept request, excluding its result."""

ANSWERED = "answered"

_PART_BYTES = 16  # overhead per collection element, excluding its string or bytes content
_NO_ROOM = f"the kept results of the queue would exceed {KEPT_BYTES >> 20} MiB"

ResultRequest = tuple[tuple[int, ...], int, tuple[Any] | None]
"""A request for an item's result: `(session, id, answer)`.

`session` is the waiting session, or `()` for a kept request. Once the item is answered, `answer` is
a tuple that contains the result.
"""

KeptRequest = tuple[int, int | None, int]
"""A kept request: `(keep_ms, expires, bytes)`. `expires` is None until it is answered."""


_REQUEST: Final = replace(
    PRODUCE, effect=roles.Effect.OTHER, holds_if=lambda arguments: arguments.get("keep_ms") is None
)


class Queue[V = Any](Jobs[V]):
    """`request` adds an item whose result is returned to the requesting session.

    Whichever session acknowledges the item answers the request. Like a grant, a request has a
    number and ends with its session. A *kept* request belongs to no session and expires a specified
    time after it is answered.

    These events are keyed by the request number: `("answered", number)`, `("dead", number)`, and
    `("gone", number)` when the item is removed or the request ends on its own.
    """

    __slots__ = ("_kept", "_kept_bytes", "_request_by_item", "_requests")

    kind = "queue"
    grant_noun = "delivery"

    def __init__(self) -> None:
        super().__init__()
        self._requests: dict[int, ResultRequest] = {}  # keyed by number
        self._request_by_item: dict[int, int] = {}  # item ID -> request number
        self._kept: dict[int, KeptRequest] = {}  # keyed by number
        self._kept_bytes = 0

    @since(Feature.QUEUE_JOBS)
    @change(_REQUEST, value=PLAIN, priority=INTEGER, delay_ms=maybe(DELAY))
    def request(
        self, context: Context, value: V, priority: int = 0, delay_ms: Duration | None = None
    ) -> int:
        """Add an item whose result this session will collect, and return the request number.

        Raises `QueueFull`.
        """
        id = self._put(context, value, priority, ready_at(context, delay_ms))
        self._last = number = self._last + 1
        session = tuple(context.session)
        self._owned.add(session, number)
        self._requests[number], self._request_by_item[id] = (session, id, None), number
        self.serve(context)
        return number

    @since(Feature.KEPT_REQUESTS)
    @change(_REQUEST, value=PLAIN, priority=INTEGER, delay_ms=maybe(DELAY), keep_ms=maybe(POSITIVE))
    def request_kept(
        self,
        context: Context,
        value: V,
        priority: int = 0,
        delay_ms: Duration | None = None,
        keep_ms: Duration | None = None,
    ) -> int:
        """Add an item whose result you can collect later and return the request number.

        Args:
            value: The item's value.
            priority: Items with a lower priority are taken first. Defaults to 0.
            delay_ms: Time until the item can be taken, in milliseconds of log time. By default,
                there is no delay.
            keep_ms: How long to keep the result after the item is answered, in milliseconds. During
                that time, any process can collect it any number of times. By default, the request
                ends with this session.

        Raises:
            QueueFull: The queue is full or has no space for more kept results.
        """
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
    @change(RELEASE_WITH_DATA, delivery=NATURAL, result=PLAIN)
    def answer(self, context: Context, delivery: int, result: Any) -> None:
        """Acknowledge a delivery and provide a result for the item's requester, if any.

        If the result must be kept and there is no space for it, the item is marked dead with that
        reason instead.

        Args:
            delivery: The delivery number. A handle also accepts the result of `take`.
            result: The result to return to the requester.

        Raises:
            NotHeld: The delivery has ended or belongs to another session.
        """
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
        """Return the state of a request.

        The state is one of:

        - `("answered", result)`
        - `("waiting", id)`, with the item's ID
        - `("dead", (id, reason))`
        - `("gone", None)` if the item was removed or the request does not exist

        Args:
            number: The number that `request` returned.
        """
        _, id, answer = self._requests.get(number, ((), -1, None))
        if answer is not None:
            return ANSWERED, answer[0]
        if id in self._dead:
            return DEAD, (id, self._dead[id][3])
        if id in self._items or id in self._taken_items:
            return WAITING, id
        return GONE, None

    @since(Feature.QUEUE_JOBS)
    @change(replace(roles.MANAGE, is_cleanup=True), number=NATURAL, give_up=FLAG)
    def collect(self, context: Context, number: int, give_up: bool = False) -> tuple[str, Any]:
        """Return a request's `outcome`, and end the request if it is finished.

        The request ends if it was answered or its item is gone, unless it is a kept request.

        Args:
            number: The number that `request` returned.
            give_up: End the request unconditionally. Its item stays in the queue. Defaults to
                False.

        Raises:
            NotHeld: The request belongs to another session.
        """
        outcome = self.outcome(number)
        if number in self._kept:
            if give_up:
                self.end(context, number, GONE)  # other processes may be waiting for it
        elif number in self._requests:
            if self._requests[number][0] != context.session:
                raise NotHeld(f"request {number} belongs to another session")
            if give_up or outcome[0] in (ANSWERED, GONE):
                self._forget(context, number)
        return outcome

    # -- the whole queue ----------------------------------------------------------------------

    @change(CLEAR)
    def clear(self, context: Context) -> int:
        """Remove all items except taken and dead ones, and return how many were removed."""
        requested = [id for id in self._request_by_item if id in self._items]
        dropped = super().clear(context)
        for id in requested:
            self._notify_requester(context, id, GONE)
        return dropped

    def snapshot(self) -> Any:
        """See `Jobs.snapshot`."""
        optional = {"requests": self._requests.copy(), "kept": self._kept.copy()}
        return super().snapshot() | {name: part for name, part in optional.items() if part}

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
            self._owned = BySession()  # rebuild in numerical order; see `BySession.ending`
            for number in sorted((*self.held, *self.waiting, *owned)):
                request = (
                    self.held.get(number) or self.waiting.get(number) or self._requests[number]
                )
                self._owned.add(request[0], number)

    # -- internals ----------------------------------------------------------------------------

    def end(self, context: Context, number: int, why: str) -> None:
        """See `LeasedObject.end`."""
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
        """Store a kept request. It expires like a lease."""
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
    """Return a result's approximate size in bytes.

    The size determines which results are rejected, so the formula can change only with a feature
    level.
    """
    size = size_of((result,), MAX_DEPTH + 1)  # wrapped because a bare string is not measured
    if size is None:
        return KEPT_BYTES
    parts, text_bytes, *_ = size
    return (parts - 2) * _PART_BYTES + text_bytes
