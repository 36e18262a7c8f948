"""Admission for steps, which request permits from named limits.

An attempt starts only if the commit that starts it obtains a *permit* (rule "permit before
attempt"). Otherwise, its step joins the limit's queue. When capacity frees up, the first step
receives an *offer*, which reserves that capacity and wakes its run. The run then starts another
attempt.
"""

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
    """Grants a group's permits to waiting steps in admission-queue order."""

    __slots__ = ("_permits", "_queue", "_requests", "_tables")

    def __init__(self, tables: Tables, permits: ActorPermits, queue: AdmissionQueue) -> None:
        self._tables = tables
        self._permits = permits
        self._queue = queue
        self._requests = tables.requests

    def lanes_of(self, *prefix: str) -> Iterator[Lane]:
        """Iterate over the lanes of an actor's or run's waiting steps."""
        return (lane_in(request.lane) for _, request in self._requests.items(*span(*prefix)))

    def blocks(self, limit: str, key: str) -> bool:
        """Return whether one of an actor's steps is queued for a limit with no free permits.

        This includes the case where its tenant holds all the permits it is allowed.
        """
        permits = self._permits
        return any(
            0 < permits.bounds_of(scope).at_once <= permits.running(scope)
            for lane in self.lanes_of(key)
            if lane.limit == limit
            for scope in (limit, lane.share)
        )

    # -- for commits ----------------------------------------------------------------------------

    def take(self, owner: str, row: PermitRow, context: Context) -> bool:
        """Grant a permit to an attempt or queue its step. Returns whether it was granted."""
        name = row.key, row.id, row.step
        goes_first = row.is_resumed and name not in self._requests  # it already waited once
        request = self._request(name, row.limit)
        lane = lane_in(request.lane)
        scopes = lane.limit, lane.share
        for scope in scopes:
            self._permits.drop_old_starts(scope, context.stamp)
        if goes_first:
            request = request._replace(ticket=-request.ticket)
        if goes_first or request.is_offered:  # the offered capacity may already be gone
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
        """Queue a step, keeping its position and resending any offer it may have missed."""
        self._replace(name, self._request(name, limit)._replace(is_offered=False))

    def renew_offers(self, slots: Container[int]) -> None:
        """Resend the offers in slots that have a new owner.

        The previous owner may have received an offer without responding to it.
        """
        for name, _ in list(self._tables.offers.items()):
            key, _, _ = name
            if slot_of(key) in slots:
                self.wait(name, lane_in(self._requests[name].lane).limit)

    def withdraw(self, name: StepName) -> None:
        """Remove a step from the queue."""
        self._replace(name, None)

    def withdraw_run(self, key: str, id: str) -> None:
        """Remove all of a run's steps from the queue."""
        if self._tables.requests_per_limit:
            for name, _ in list(self._requests.items(*span(key, id))):
                self._replace(name, None)

    def offer(self) -> Iterator[StepName]:
        """Make offers while capacity remains, yielding each step that receives one."""
        while (limit := self._queue.ready_limit()) is not None:
            first = self._queue.first(limit)
            assert first is not None
            offered = self._requests[first.name]._replace(is_offered=True)
            self._replace(first.name, offered, is_served=True)
            yield first.name

    def _request(self, name: StepName, limit: str) -> Request:
        """Return a step's existing request for a limit, or a new request."""
        request = self._requests.get(name)
        if request is not None and lane_in(request.lane).limit == limit:
            return request
        key, id, _ = name
        return Request(self._tables.lane_of(limit, (key, id)).plain(), self._permits.next_ticket())

    def _replace(self, name: StepName, new: Request | None, is_served: bool = False) -> None:
        old = self._requests.get(name)
        if old == new:  # every replay repeats all of its run's requests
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
