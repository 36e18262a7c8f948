"""Divides the room for unanswered calls among the unrelated clients of a server.

These calls count here instead of in the client's flow control. So whatever they wait for, be it a
run or a slow method, they never take the capacity that starts, signals and statuses need.

A call that was sent cannot be taken back, so this decides before that. It counts each owner's
unanswered calls. Within its share, a call is just sent. Beyond it, the store is asked whether the
actor has an open run, and a call that would wait behind one is refused.

A share is half of the room that is still free. So one owner gets about the client's limit, each
further one gets less, and small calls fit long after large ones have ceased to. Other calls are
refused only when their owner has as much as is left of `MAX_PARKED_LIMITS`.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.parked_calls import MAX_PARKED_LIMITS
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.run_rows import ENDED, STATES, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.retry import Backoff, Deadline
from paxos_ray.wire.errors import Overloaded, TimedOut

SHARED_LIMITS: Final = MAX_PARKED_LIMITS - 1
"""The room for shares, in multiples of the client's limit. The rest is for queries, and for calls
beyond a share whose actor was found free."""

_OPEN: Final = tuple(state for state in STATES if state not in ENDED)
_RETRY_BACKOFF_S: Final = (0.05, 1.0)


class Owner(NamedTuple):
    """For whom a call counts: a `tenant`, or without one the actor with the encoded `key`. Its
    queries count apart, since they must pass its calls that wait for runs."""

    tenant: str | None
    key: str
    is_of_queries: bool = False


class Shares:
    """The unanswered calls that one client has sent to one group for others. For any thread."""

    def __init__(self, client: Client, group: str) -> None:
        self._client = client
        self._group = group
        # Reentrant: the garbage collector may close a waiting coroutine at any moment.
        self._lock = threading.RLock()
        self._weights: dict[object, tuple[Owner, int]] = {}  # by a token for each call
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
        """Call `send` as soon as there is room for its call of the actor with this encoded `key`,
        which is None for a query. Raises `Overloaded` after `patience_s` seconds."""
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
                raise Overloaded(f"too many calls are unanswered, and this {whose} has its share")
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
        """During an outage, a call that was not sent must get a refusal, and no timeout."""
        with suppress(TimeoutError, TimedOut):
            async with asyncio.timeout(patience_s):
                return await self._has_open_run(key)
        return True

    async def _has_open_run(self, key: str) -> bool:
        ask = Waiter(self._client).reader(self._group)
        wanted = RunFilter(states=_OPEN, key=key).plain()
        before = maxsize
        while before:
            found = Found._make(await ask(Store.find_runs, wanted, before, 1, False))
            if RunsWithOutput(*found.runs).records:
                return True
            before = found.before
        return False
