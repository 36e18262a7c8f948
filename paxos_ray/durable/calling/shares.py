"""Divides a client's capacity for unanswered calls, so that no kind of call can use it all up.

Parked calls and large calls have their own capacity. The rest is divided among a server's unrelated
clients.

These calls are accounted for here instead of in the client's flow control. Whether they wait for a
run or for a slow method, they never use the capacity that starts, signals and status reads need.

A call cannot be withdrawn once it is sent, so the decision is made beforehand, based on each
owner's unanswered calls. A call within its owner's share is simply sent. Beyond the share, the
store is asked whether the actor has an open run, and a call that would wait behind one is rejected.

A share is half of the remaining free capacity. A single owner can therefore use about the client's
limit, each additional owner can use less, and small calls still fit long after large ones no longer
do. Other calls are rejected only when their owner already uses as much as remains of
`MAX_PARKED_LIMITS`.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from sys import maxsize
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import ENDED, STATES, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.retry import Backoff, Deadline
from paxos_ray.wire.errors import Overloaded, TimedOut

MAX_PARKED_LIMITS: Final = 4
"""The maximum size of a group's parked calls, as a multiple of the client's limit."""

SHARED_LIMITS: Final = MAX_PARKED_LIMITS - 1
"""The capacity for shares, as a multiple of the client's limit.

The rest is for queries, and for calls that exceed a share but whose actor has no open run.
"""

_OPEN: Final = tuple(state for state in STATES if state not in ENDED)
_RETRY_BACKOFF_S: Final = (0.05, 1.0)

MAX_PENDING_BYTES = 1 << 30
"""The total size of a client's pending large calls to a group at which the next one waits."""


class Owner(NamedTuple):
    """The party that a call is charged to: its `tenant`, or else the actor with the encoded `key`.

    An owner's queries are counted separately, because they must overtake its calls that are waiting
    for runs.
    """

    tenant: str | None
    key: str
    is_of_queries: bool = False


class Shares:
    """The unanswered calls that one client sent to one group on behalf of others. Thread-safe."""

    def __init__(self, client: Client, group: str) -> None:
        self._client = client
        self._group = group
        # Reentrant: the garbage collector may close a waiting coroutine at any moment.
        self._lock = threading.RLock()
        self._weights: dict[object, tuple[Owner, int]] = {}  # indexed by a per-call token
        self._bytes_by_owner: dict[Owner, int] = {}
        self.bytes = 0

    async def send(
        self,
        owner: Owner,
        key: str | None,
        weight: int,
        patience_s: float | None,
        send: Callable[[], Awaitable[Response[Any]]],
    ) -> Response[Any]:
        """Call `send` as soon as there is capacity for the call.

        `key` is the actor's encoded key, or None for a query. Raises `Overloaded` after
        `patience_s` seconds.
        """
        token = object()
        take = partial(self._take, token, owner._replace(is_of_queries=key is None), weight)
        deadline = Deadline(patience_s)
        backoff = Backoff(*_RETRY_BACKOFF_S)
        while not take(may_wait=True):
            is_free = key is None or not await self._may_have_run(key, patience_s)
            if is_free and take(may_wait=False):
                break
            if deadline.expired:
                whose = "actor" if owner.tenant is None else "tenant"
                raise Overloaded(
                    f"too many calls are pending, and this {whose} has used up its share"
                )
            await asyncio.sleep(deadline.left_s(at_most=backoff.next_s()))
        try:
            response = await send()
        except BaseException:
            self._give_back(token)
            raise
        response.when_done(partial(self._give_back, token))
        return response

    def _take(self, token: object, owner: Owner, weight: int, may_wait: bool) -> bool:
        limit = self._client.flow_control.limit
        with self._lock:
            own = self._bytes_by_owner.get(owner, 0)
            if may_wait:
                fits = not self.bytes or 2 * (own + weight) <= SHARED_LIMITS * limit - self.bytes
            else:
                fits = own < MAX_PARKED_LIMITS * limit - self.bytes
            if fits:
                self._weights[token] = owner, weight
                self._bytes_by_owner[owner] = own + weight
                self.bytes += weight
            return fits

    def _give_back(self, token: object) -> None:
        with self._lock:
            if token in self._weights:  # a response may call back twice
                owner, weight = self._weights.pop(token)
                self.bytes -= weight
                self._bytes_by_owner[owner] -= weight
                if not self._bytes_by_owner[owner]:
                    del self._bytes_by_owner[owner]

    async def _may_have_run(self, key: str, patience_s: float | None) -> bool:
        """Return whether the actor has an open run, assuming that it does on a timeout.

        During an outage, a call that was never sent must be rejected instead of timing out.
        """
        with suppress(TimeoutError, TimedOut):
            async with asyncio.timeout(patience_s):
                return await self._has_open_run(key)
        return True

    async def _has_open_run(self, key: str) -> bool:
        ask = Waiter(self._client).reader(self._group)
        wanted = RunFilter(states=_OPEN, key=key).plain()
        before = maxsize
        while before:
            found = parser_of(Found)(await ask(Store.find_runs, wanted, before, 1, False))
            if RunsWithOutput(*fields_of(found.runs)).records:
                return True
            before = found.before
        return False


class Gate(FlowControl):
    """Flow control that blocks every call until `close` is called."""

    def __init__(self) -> None:
        super().__init__(limit=0)

    def _refusal(self, detail: str = "") -> Overloaded:
        return Overloaded(
            f"too many calls are waiting behind runs, and this actor has an open run{detail}"
        )


class ParkedCalls:
    """Prevents calls that wait behind runs from using up a client's capacity.

    These calls can wait for days, and they remain pending even when nothing is waiting for their
    results. If they filled `Limits.client_bytes`, the process could not even send the signal that
    ends the run. They are therefore *parked*: they are accounted for here instead.

    One client's parked calls to one group. Modified in the client event loop.
    """

    def __init__(self) -> None:
        self.gates: dict[str, Gate] = {}
        """The gates, by key, that hold an actor's new writes until its parked calls are answered.

        An actor has a gate only while the total size of the parked calls exceeds the client's
        limit.
        """
        self._weights: dict[str, dict[Call, int]] = {}  # keyed by key
        self._bytes = 0

    def park(self, calls: Iterable[Call], flow_control: FlowControl) -> None:
        """Release the flow control capacity that these calls use."""
        before = self._bytes
        for call in calls:
            response = call.response
            if response.weight and self._bytes < MAX_PARKED_LIMITS * flow_control.limit:
                self._weights.setdefault(call.key, {})[call] = response.weight
                self._bytes += response.weight
                response.weight = 0
                call.on_finished = partial(self._remove, call, flow_control.limit)
        if self._bytes >= flow_control.limit:
            for key in self._weights.keys() - self.gates.keys():
                self.gates[key] = Gate()
        flow_control.leave(self._bytes - before, calls=0)

    def _remove(self, call: Call, limit: int) -> None:
        call.on_finished = None
        weights = self._weights[call.key]
        self._bytes -= weights.pop(call)
        if not weights:
            del self._weights[call.key]
            if call.key in self.gates:
                self.gates.pop(call.key).close()
        while self.gates and self._bytes < limit:
            self.gates.popitem()[1].close()


class LargeCallLimit(FlowControl):
    """Limits the memory of a client's pending calls with large arguments.

    One such call could use up all of the client's flow control capacity, and hold up its other
    calls and its lease renewals. Large calls therefore wait for capacity of their own.

    The capacity for one group. A host has no limit: its calls may wait for each other.
    """

    def __init__(self, is_in_host: bool) -> None:
        super().__init__(MAX_PENDING_BYTES)
        if is_in_host:
            self.close()

    def reserve(self, size: int, patience_s: float | None) -> Reservation:
        """Wait for capacity. See `FlowControl.wait`."""
        has_entered = self.enter(size)
        if not has_entered:
            self.wait(size, patience_s)
        return Reservation(self, size)

    async def reserve_async(self, size: int, patience_s: float | None) -> Reservation:
        """Async version of `reserve`."""
        has_entered = self.enter(size)
        if not has_entered:
            await self.wait_async(size, patience_s)
        return Reservation(self, size)


class Reservation:
    """One call's capacity. As a context manager, it releases the capacity if its block fails."""

    def __init__(self, flow_control: FlowControl, size: int) -> None:
        self._flow_control = flow_control
        self._size = size
        self._once = threading.Lock()  # a response may run its callback twice

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: TracebackType | None) -> None:
        if error is not None:
            self._release()

    def until_answered(self, response: Response[Any]) -> Response[Any]:
        """Release the capacity when a response is done, and return the response."""
        if response.done():
            self._release()
        else:  # an outage also triggers the callback, so it checks again
            response.when_done(lambda: self.until_answered(response))
        return response

    def _release(self) -> None:
        is_first = self._once.acquire(blocking=False)
        if is_first:
            self._flow_control.leave(self._size, 1)
