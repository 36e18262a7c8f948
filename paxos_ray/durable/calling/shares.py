"""Divides the capacity for unanswered calls among a server's unrelated clients.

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
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import ENDED, STATES, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.retry import Backoff, Deadline
from paxos_ray.wire.errors import Overloaded, TimedOut

SHARED_LIMITS: Final = MAX_PARKED_LIMITS - 1
"""The capacity for shares, as a multiple of the client's limit.

The rest is for queries, and for calls that exceed a share but whose actor has no open run.
"""

_OPEN: Final = tuple(state for state in STATES if state not in ENDED)
_RETRY_BACKOFF_S: Final = (0.05, 1.0)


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
