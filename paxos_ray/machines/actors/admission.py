"""The shared queue where runs wait for `max_runs` and steps wait for named limits.

Each run or step waits, in arrival order, in the `Lane` for its limit, tenant and priority. A limit
serves the lowest priority value first, and serves lanes of equal priority round-robin. It skips any
tenant that has reached its own bound. A lane that is new or was just served goes to the end of the
round.

Only the lanes' turns are stored. The queue's other tables are derived from the turns and from the
waiting runs and steps. `refresh` keeps them in sync, one tenant and limit at a time.
"""

from collections.abc import Container, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.permits import ActorPermits
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_RUNS,
    Front,
    Lane,
    OldestStart,
    PermitRow,
    Request,
    StepName,
    lane_in,
    parts_of,
    share_of,
)
from paxos_ray.machines.actors.schema.rows import PRESENT
from paxos_ray.machines.actors.schema.run_rows import BEGUN, BLOCKED, QUEUED, RunKey, RunRecord
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.table import span

_CLEANING_MS: Final = 1_000  # how often old starts are purged when nothing is waiting
_CLEANED_PER_ENTRY: Final = 500  # scopes; at least `MAX_LIMITS`


class Waiter(NamedTuple):
    """A run or step waiting in a lane. `name` is a `RunKey` or a `StepName`."""

    lane: Lane
    name: Any


class AdmissionQueue:
    """A group's admission queue.

    Update the table of waiting runs or steps first, then notify the queue.
    """

    __slots__ = ("_fronts", "_permits", "_tables", "_turns")

    def __init__(self, tables: Tables, permits: ActorPermits) -> None:
        self._tables = tables
        self._permits = permits
        self._turns = tables.lane_turns
        self._fronts = tables.fronts
        permits.on_change = self.refresh

    def first(self, limit: str) -> Waiter | None:
        """Return the run or step that a limit will serve next once it has capacity."""
        for (_, priority, _), (_, tenant) in self._tables.open_fronts.items(*span(limit)):
            _, name = next(self._waiting(limit, tenant, priority))
            return Waiter(Lane(limit, tenant, priority), name)
        return None

    def ready_limit(self) -> str | None:
        """Return the first named limit that can serve its `first` waiter now."""
        after_runs = MAX_RUNS + "\0"
        return next((limit for limit, _ in self._tables.ready_limits.items(after_runs)), None)

    def is_ready(self, limit: str) -> bool:
        """Return whether a limit can serve its `first` waiter now."""
        return limit in self._tables.ready_limits

    def may_pass(self, lane: Lane, name: object) -> bool:
        """Return whether there is capacity for a run or step and no waiter ahead of it."""
        if not (self._has_room(lane.limit) and self._has_room(lane.share)):
            return False
        first = self.first(lane.limit)
        return first is None or first.name == name or lane.priority < first.lane.priority

    def is_tenant_full(self, lane: Lane) -> bool:
        """Return whether a lane is blocked by its tenant's bound."""
        front = self._fronts.get((lane.limit, lane.tenant))
        return front is not None and not front.has_room

    def full_tenants(self, limit: str) -> Iterator[str]:
        """Iterate over tenants blocked by their own bounds, least recently served first."""
        return (tenant for _, (_, tenant) in self._tables.closed_fronts.items(*span(limit)))

    # -- changes --------------------------------------------------------------------------------

    def joined(self, lane: Lane, is_back: bool = False) -> None:
        """Record that a run or step joined a lane.

        `is_back` means that it is returning an offer it could not use, so its lane goes next again.
        """
        if is_back:
            self._give_turn(lane, is_first=True)
        elif len(list(islice(self._waiting(*lane), 2))) == 1:
            self._give_turn(lane, is_first=False)
        self.refresh(lane.share)

    def left(self, lane: Lane, is_served: bool) -> None:
        """Record that a run or step left a lane, using up the lane's turn if `is_served`."""
        if not any(self._waiting(*lane)):
            self._turns.pop(lane.key)
        elif is_served:
            self._give_turn(lane, is_first=False)
        self.refresh(lane.share)

    def _give_turn(self, lane: Lane, is_first: bool) -> None:
        # Store nothing until a waiter has a tenant or priority, matching earlier feature levels.
        if self._turns or not lane.is_plain:
            ticket = self._permits.next_ticket()
            self._turns.put(lane.key, (-ticket if is_first else ticket,))

    def refresh(self, scope: str) -> None:
        """Update the derived tables after a scope's usage, bounds or waiters change."""
        limit, tenant = parts_of(scope)
        tables = self._tables
        if tenant is not None:
            self._refresh_front(limit, tenant)
            self._refresh_oldest_start(scope, is_awaited=(limit, tenant) in self._fronts)
        self._refresh_oldest_start(limit, is_awaited=limit in tables.fronts_per_limit)
        if limit in tables.open_fronts_per_limit and self._has_room(limit):
            tables.ready_limits.put(limit, PRESENT)
        else:
            tables.ready_limits.pop(limit)

    def refresh_tenants(self, limit: str) -> None:
        """Update the derived tables after the per-tenant bounds change.

        This is the only method that visits all of a limit's tenants.
        """
        start = share_of(limit, "")
        shares = [share for share, _ in self._tables.oldest_starts.items(start, limit + "\1")]
        shares += [share_of(*name) for name, _ in self._fronts.items(*span(limit))]
        for share in shares:
            self.refresh(share)

    def _refresh_front(self, limit: str, tenant: str) -> None:
        for (_, _, priority, _), _ in self._waiting(limit, tenant):
            (turn,) = self._turns.get((limit, tenant, priority)) or (0,)
            has_room = self._has_room(share_of(limit, tenant))
            self._fronts.put((limit, tenant), Front(priority, turn, has_room))
            return
        self._fronts.pop((limit, tenant))

    def _refresh_oldest_start(self, scope: str, is_awaited: bool) -> None:
        if (end := self._permits.end_of_oldest_start(scope)) is None:
            self._tables.oldest_starts.pop(scope)
        else:
            due = end + (1 if is_awaited else _CLEANING_MS)
            self._tables.oldest_starts.put(scope, OldestStart(end, due))

    def _has_room(self, scope: str) -> bool:
        """Return whether a scope has capacity beyond what its offers have reserved."""
        tables = self._tables
        offers = tables.offers_per_limit.get(scope) or tables.offers_per_share.get(scope, 0)
        return self._permits.room(scope) > offers

    def _waiting(self, limit: str, *rest: Any) -> Iterator[tuple[Any, Any]]:
        """Iterate over the position and name of each waiter whose lane has this prefix.

        Runs can far outnumber steps, so their table is stored in the state file.
        """
        table = self._tables.blocked_runs if limit == MAX_RUNS else self._tables.queued_steps
        return table.items(*span(limit, *rest))

    # -- time -----------------------------------------------------------------------------------

    def due(self) -> int | None:
        """Return the stamp at which a limit is ready or `tick` has work."""
        tables = self._tables
        if not (tables.fronts_per_limit or tables.oldest_starts):
            return None
        if tables.ready_limits:
            return 0
        due = next((due for (due, _), _ in tables.oldest_starts_by_due.items()), None)
        return None if due is None else self._permits.clock.stamp_at(due)

    def tick(self, stamp: int) -> None:
        """Drop a batch of starts that are older than their rate periods."""
        if self._tables.oldest_starts:
            now_ms = self._permits.clock.time_at(stamp)
            ended = self._tables.oldest_starts_by_end.items(None, (now_ms, ""))
            for _, scope in list(islice(ended, _CLEANED_PER_ENTRY)):
                self._permits.drop_old_starts(scope, stamp)

    def rebuild(self) -> None:
        """Rebuild the queue's tables after all other tables are loaded."""
        limits = [MAX_RUNS, *self._tables.requests_per_limit]
        for scope in (
            *(share_of(limit, "") for limit in limits),
            *(share_of(limit, tenant) for (limit, tenant, _), _ in self._turns.items()),
            *self._permits.scopes_with_starts(),
        ):
            self.refresh(scope)


class StepRequests:
    """Admission for steps, which request permits from named limits.

    An attempt starts only if the commit that starts it obtains a *permit* (rule "permit before
    attempt"). Otherwise, its step joins the limit's queue. When capacity frees up, the first step
    receives an *offer*, which reserves that capacity and wakes its run. The run then starts another
    attempt.
    """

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


class RunLimit:
    """Admission for runs: tracks which ones wait for `max_runs` or count toward it.

    A group's `max_runs` limit. A run's number serves as its ticket.
    """

    __slots__ = ("_permits", "_queue", "_tables")

    def __init__(self, tables: Tables, permits: ActorPermits, queue: AdmissionQueue) -> None:
        self._tables = tables
        self._permits = permits
        self._queue = queue

    def may_begin(self, run: RunRecord) -> bool:
        """Return whether a new run can start without waiting."""
        return self._queue.may_pass(self._lane_of(run), None) or self._tables.is_handler(run)

    def note_state(self, old: RunRecord | None, new: RunRecord, context: Context) -> None:
        """Handle a stored state change, except one between two `BEGUN` states."""
        tables = self._tables
        if not (self._permits.limits_runs or tables.run_attributes or tables.fronts_per_limit):
            return
        if old is not None:
            self._remove(old, is_admitted=new.state in BEGUN)
        self._add(new)
        if new.state in BEGUN and not tables.is_handler(new):
            self._permits.count_start(self._lane_of(new), context)

    @contextmanager
    def changing_attributes(self, name: RunKey) -> Iterator[None]:
        """Wrap a change to a run's tenant and priority. The run does not have to exist yet."""
        run = self._tables.runs.get(name)
        if run is None or run.state == QUEUED:
            yield
            return
        former = self._lane_of(run)
        self._remove(run)
        yield
        self._add(run)
        self._queue.refresh(former.share)  # runs without a tenant are counted by subtraction

    def _add(self, run: RunRecord) -> None:
        """Queue or count a run under its current attributes."""
        name = run.key, run.id
        if run.state == BLOCKED:
            lane = self._lane_of(run)
            self._tables.blocked_runs.put((*lane, run.number), name)
            self._queue.joined(lane)
        elif run.state in BEGUN:
            lane = self._lane_of(run)
            if lane.tenant:
                self._tables.begun_of_tenants.put((lane.tenant, run.number), name)
            self._queue.refresh(lane.share)

    def _remove(self, run: RunRecord, is_admitted: bool = False) -> None:
        """Undo `_add`."""
        if run.state == BLOCKED:
            lane = self._lane_of(run)
            self._tables.blocked_runs.pop((*lane, run.number))
            self._queue.left(lane, is_served=is_admitted)
        elif run.state in BEGUN:
            lane = self._lane_of(run)
            self._tables.begun_of_tenants.pop((lane.tenant, run.number))
            self._queue.refresh(lane.share)

    def _lane_of(self, run: RunRecord) -> Lane:
        return self._tables.lane_of(MAX_RUNS, (run.key, run.id))
