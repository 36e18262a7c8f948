"""The steps that wait for a group's named limits.

An attempt begins only if the commit that begins it gets a *permit*: rule "permit before attempt".
Otherwise its step joins the queue of the limit. When there is room, the first step gets an *offer*,
which reserves that room and wakes its run. The run then begins another attempt.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Any, Final

from paxos_ray.machines.actors.limits.permits import ActorPermits
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import LimitUse, PermitRow, Request, StepName
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

_CLEANING_MS: Final = 1_000  # while nobody waits for them, old starts are removed this often


class LimitQueues:
    """They hand out the `permits` of one group."""

    __slots__ = ("_permits", "_queues", "_requests", "_tables")

    def __init__(self, tables: Tables, permits: ActorPermits) -> None:
        self._tables = tables
        self._permits = permits
        self._requests = tables.requests
        self._queues = tables.queues  # of those without an offer

    def use(self, limit: str) -> LimitUse:
        """The figures of a limit."""
        permits = self._permits
        at_once, per_minute, _ = permits.bounds[limit]
        last_minute = permits.counted_starts(limit) if per_minute else 0
        waiting = self._tables.requests_per_limit.get(limit, 0)
        return LimitUse(at_once, per_minute, permits.running(limit), last_minute, waiting)

    def blocks(self, limit: str, key: str) -> bool:
        """Whether a step of this actor is queued for a limit whose permits are all taken."""
        at_once = self._permits.bounds_of(limit).at_once
        if not at_once or self._permits.running(limit) < at_once:
            return False
        return any(request.limit == limit for _, request in self._requests.items(*span(key)))

    # -- for commits ----------------------------------------------------------------------------

    def take(self, owner: str, row: PermitRow, stamp: int) -> bool:
        """Give an attempt its permit, or else queue its step. Returns whether it has got it."""
        name = row.key, row.id, row.step
        limit = row.limit
        self._permits.drop_old_starts(limit, stamp)
        goes_first = row.is_resumed and name not in self._requests  # it has waited before
        request = self._request(name, limit)
        if goes_first:
            request = request._replace(ticket=-request.ticket)
        if goes_first or request.is_offered:  # the room of an offer may have been lost since
            has_room = self._permits.room(limit) > 0
        else:
            start, _ = span(limit)
            is_next = not any(self._queues.items(start, (limit, request.ticket)))
            has_room = is_next and self._can_offer(limit)
        if has_room:
            self._requests.pop(name)
            self._permits.give(owner, row.permit, limit)
        else:
            self._requests.put(name, request._replace(is_offered=False))
        return has_room

    def wait(self, name: StepName, limit: str) -> None:
        """Queue a step. It keeps its place, but gets its offer again: it may have missed that."""
        request = self._request(name, limit)
        if request.is_offered or self._requests.get(name) != request:  # each replay repeats all
            self._requests.put(name, request._replace(is_offered=False))

    def renew_offers(self, slots: Container[int]) -> None:
        """These slots have a new owner. The former may have taken an offer, and not answered it."""
        for name, _ in list(self._tables.offers.items()):
            key, _, _ = name
            if slot_of(key) in slots:
                self.wait(name, self._requests[name].limit)

    def withdraw(self, name: StepName) -> None:
        """A step does not wait any more."""
        self._requests.pop(name)

    def withdraw_run(self, key: str, id: str) -> None:
        """No step of a run waits any more."""
        self._requests.clear(*span(key, id))

    def _request(self, name: StepName, limit: str) -> Request:
        """The one that a step has for this limit, or else a new one."""
        request = self._requests.get(name)
        if request is not None and request.limit == limit:
            return request
        return Request(limit, self._permits.next_ticket())

    # -- offers ---------------------------------------------------------------------------------

    def due(self) -> int | None:
        """The stamp at which there is work for `tick` or `offer`."""
        if not (self._tables.requests_per_limit or self._tables.starts_per_limit):
            return None
        queued = list(self._queued_limits())
        if any(map(self._can_offer, queued)):
            return 0
        due = []
        for limit in self._permits.bounds:
            if limit in self._tables.starts_per_limit:
                delay_ms = 1 if limit in queued else _CLEANING_MS
                due.append(self._permits.end_of_oldest_start(limit) + delay_ms)
        return min(due, default=None)

    def tick(self, stamp: int) -> None:
        """Forget the starts that are older than a minute."""
        for limit in self._permits.bounds:
            self._permits.drop_old_starts(limit, stamp)

    def offer(self) -> Iterator[StepName]:
        """Make offers while there is room, and yield their steps."""
        for limit in list(self._queued_limits()):
            while self._can_offer(limit) and (row := next(self._queues.items(*span(limit)), None)):
                (_, ticket), name = row
                self._requests.put(name, Request(limit, ticket, is_offered=True))
                yield name

    def _queued_limits(self) -> Iterator[str]:
        """Those for which steps wait without an offer."""
        start: Any = None
        while (row := next(self._queues.items(start, None), None)) is not None:
            (limit, _), _ = row
            yield limit
            _, start = span(limit)

    def _can_offer(self, limit: str) -> bool:
        return self._permits.room(limit) > self._tables.offers_per_limit.get(limit, 0)
