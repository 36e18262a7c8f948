"""The side of steps in admission: their requests for the permits of named limits.

An attempt begins only if the commit that begins it gets a *permit*: rule "permit before attempt".
Otherwise its step joins the queue of the limit. When there is room, the first step gets an *offer*,
which reserves that room and wakes its run. The run then begins another attempt.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from paxos_ray.machines.actors.limits.admission import AdmissionQueue
from paxos_ray.machines.actors.limits.permits import ActorPermits
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import (
    Lane,
    PermitRow,
    Request,
    StepName,
    lane_in,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.table import span


class StepRequests:
    """The steps that wait for limits. They get the `permits` of one group, in the order of its
    `queue`."""

    __slots__ = ("_permits", "_queue", "_requests", "_tables")

    def __init__(self, tables: Tables, permits: ActorPermits, queue: AdmissionQueue) -> None:
        self._tables = tables
        self._permits = permits
        self._queue = queue
        self._requests = tables.requests

    def lanes_of(self, *prefix: str) -> Iterator[Lane]:
        """The lanes of the waiting steps of an actor, or of one of its runs."""
        return (lane_in(request.lane) for _, request in self._requests.items(*span(*prefix)))

    def blocks(self, limit: str, key: str) -> bool:
        """Whether a step of this actor is queued for a limit whose permits are all taken, or all
        that its tenant may have."""
        permits = self._permits
        return any(
            0 < permits.bounds_of(scope).at_once <= permits.running(scope)
            for lane in self.lanes_of(key)
            if lane.limit == limit
            for scope in (limit, lane.share)
        )

    # -- for commits ----------------------------------------------------------------------------

    def take(self, owner: str, row: PermitRow, context: Context) -> bool:
        """Give an attempt its permit, or else queue its step. Returns whether it has got it."""
        name = row.key, row.id, row.step
        goes_first = row.is_resumed and name not in self._requests  # it has waited before
        request = self._request(name, row.limit)
        lane = lane_in(request.lane)
        scopes = lane.limit, lane.share
        for scope in scopes:
            self._permits.drop_old_starts(scope, context.stamp)
        if goes_first:
            request = request._replace(ticket=-request.ticket)
        if goes_first or request.is_offered:  # the room of an offer may have been lost since
            has_room = min(map(self._permits.room, scopes)) > 0
        else:
            has_room = self._queue.may_pass(lane, name)
        if has_room:
            self._replace(name, None, is_served=True)
            self._permits.give(owner, row.permit, lane)
        else:
            self._replace(name, request._replace(is_offered=False))
        return has_room

    def wait(self, name: StepName, limit: str) -> None:
        """Queue a step. It keeps its place, but gets its offer again: it may have missed that."""
        self._replace(name, self._request(name, limit)._replace(is_offered=False))

    def renew_offers(self, slots: Container[int]) -> None:
        """These slots have a new owner. The former may have taken an offer, and not answered it."""
        for name, _ in list(self._tables.offers.items()):
            key, _, _ = name
            if slot_of(key) in slots:
                self.wait(name, lane_in(self._requests[name].lane).limit)

    def withdraw(self, name: StepName) -> None:
        """A step does not wait any more."""
        self._replace(name, None)

    def withdraw_run(self, key: str, id: str) -> None:
        """No step of a run waits any more."""
        if self._tables.requests_per_limit:
            for name, _ in list(self._requests.items(*span(key, id))):
                self._replace(name, None)

    def offer(self) -> Iterator[StepName]:
        """Make offers while there is room, and yield their steps."""
        while (limit := self._queue.ready_limit()) is not None:
            first = self._queue.first(limit)
            assert first is not None
            offered = self._requests[first.name]._replace(is_offered=True)
            self._replace(first.name, offered, is_served=True)
            yield first.name

    def _request(self, name: StepName, limit: str) -> Request:
        """The request that a step has for this limit, or else a new one."""
        request = self._requests.get(name)
        if request is not None and lane_in(request.lane).limit == limit:
            return request
        key, id, _ = name
        return Request(self._tables.lane_of(limit, (key, id)).plain(), self._permits.next_ticket())

    def _replace(self, name: StepName, new: Request | None, is_served: bool = False) -> None:
        old = self._requests.get(name)
        if old == new:  # each replay repeats all requests of its run
            return
        if new is None:
            self._requests.pop(name)
        else:
            self._requests.put(name, new)
        if old is not None and old.is_offered:
            if new is None or new.lane != old.lane:
                self._queue.refresh(lane_in(old.lane).share)
        elif old is not None:
            self._queue.left(lane_in(old.lane), is_served)
        if new is not None and not new.is_offered:
            is_back = old is not None and old.lane == new.lane
            self._queue.joined(lane_in(new.lane), is_back)
