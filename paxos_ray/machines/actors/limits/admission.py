"""The one queue in which runs wait for `max_runs`, and steps for named limits.

Each waits in a `Lane`: that of its limit, tenant and priority, in the order of arrival. A limit
serves its lowest priority first, and the lanes of one priority in turn. It passes over a tenant
that has reached its own bound. A lane that is new, or was just served, is last in the round.

Only the turns are stored. All other tables of the queue follow from them and from the waiting runs
and steps. `refresh` keeps them so, for one tenant and its limit at a time.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.limits.permits import ActorPermits
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_RUNS,
    Front,
    Lane,
    OldestStart,
    parts_of,
    share_of,
)
from paxos_ray.machines.actors.schema.rows import PRESENT
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

_CLEANING_MS: Final = 1_000  # while nobody waits for them, old starts are removed this often
_CLEANED_PER_ENTRY: Final = 500  # scopes; at least `MAX_LIMITS`


class Waiter(NamedTuple):
    """A run or a step in its `lane`. Its `name` is a `RunKey` or a `StepName`."""

    lane: Lane
    name: Any


class AdmissionQueue:
    """The admission queue of one group. Change the table of the waiting runs or steps, and then
    tell it."""

    __slots__ = ("_fronts", "_permits", "_tables", "_turns")

    def __init__(self, tables: Tables, permits: ActorPermits) -> None:
        self._tables = tables
        self._permits = permits
        self._turns = tables.lane_turns
        self._fronts = tables.fronts
        permits.on_change = self.refresh

    def first(self, limit: str) -> Waiter | None:
        """The run or step that a limit serves next, when it has room."""
        for (_, priority, _), (_, tenant) in self._tables.open_fronts.items(*span(limit)):
            _, name = next(self._waiting(limit, tenant, priority))
            return Waiter(Lane(limit, tenant, priority), name)
        return None

    def ready_limit(self) -> str | None:
        """The first named limit that can serve its `first` now."""
        after_runs = MAX_RUNS + "\0"
        return next((limit for limit, _ in self._tables.ready_limits.items(after_runs)), None)

    def is_ready(self, limit: str) -> bool:
        """Whether a limit can serve its `first` now."""
        return limit in self._tables.ready_limits

    def may_pass(self, lane: Lane, name: object) -> bool:
        """Whether there is room for a run or a step, and nobody waits who comes before it."""
        if not (self._has_room(lane.limit) and self._has_room(lane.share)):
            return False
        first = self.first(lane.limit)
        return first is None or first.name == name or lane.priority < first.lane.priority

    def is_tenant_full(self, lane: Lane) -> bool:
        """Whether the waiters in a lane wait for the bound of their tenant."""
        front = self._fronts.get((lane.limit, lane.tenant))
        return front is not None and not front.has_room

    def full_tenants(self, limit: str) -> Iterator[str]:
        """The tenants that wait for their own bounds: first the one that was not served for
        longest."""
        return (tenant for _, (_, tenant) in self._tables.closed_fronts.items(*span(limit)))

    # -- changes --------------------------------------------------------------------------------

    def joined(self, lane: Lane, is_back: bool = False) -> None:
        """A run or a step has joined a lane. If it `is_back` with an offer that it could not use,
        its lane has the next turn again."""
        if is_back:
            self._give_turn(lane, is_first=True)
        elif len(list(islice(self._waiting(*lane), 2))) == 1:
            self._give_turn(lane, is_first=False)
        self.refresh(lane.share)

    def left(self, lane: Lane, is_served: bool) -> None:
        """A run or a step has left a lane. If it `is_served`, it has used the lane's turn."""
        if not any(self._waiting(*lane)):
            self._turns.pop(lane.key)
        elif is_served:
            self._give_turn(lane, is_first=False)
        self.refresh(lane.share)

    def _give_turn(self, lane: Lane, is_first: bool) -> None:
        # Until a tenant or a priority waits, nothing is stored, as at earlier feature levels.
        if self._turns or not lane.is_plain:
            ticket = self._permits.next_ticket()
            self._turns.put(lane.key, (-ticket if is_first else ticket,))

    def refresh(self, scope: str) -> None:
        """The use, the bounds or the waiters of a scope have changed."""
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
        """The bounds of each tenant have changed. Only this visits all of a limit's tenants."""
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
        """Each offer has reserved some."""
        tables = self._tables
        offers = tables.offers_per_limit.get(scope) or tables.offers_per_share.get(scope, 0)
        return self._permits.room(scope) > offers

    def _waiting(self, limit: str, *rest: Any) -> Iterator[tuple[Any, Any]]:
        """The places and names of those whose lanes begin with these parts. Runs can be far more
        than steps, so their table lies in the state file."""
        table = self._tables.blocked_runs if limit == MAX_RUNS else self._tables.queued_steps
        return table.items(*span(limit, *rest))

    # -- time -----------------------------------------------------------------------------------

    def due(self) -> int | None:
        """The stamp at which a limit is ready, or at which there is work for `tick`."""
        tables = self._tables
        if not (tables.fronts_per_limit or tables.oldest_starts):
            return None
        if tables.ready_limits:
            return 0
        due = next((due for (due, _), _ in tables.oldest_starts_by_due.items()), None)
        return None if due is None else self._permits.clock.stamp_at(due)

    def tick(self, stamp: int) -> None:
        """Forget some of the starts that are older than their periods."""
        if self._tables.oldest_starts:
            now_ms = self._permits.clock.time_at(stamp)
            ended = self._tables.oldest_starts_by_end.items(None, (now_ms, ""))
            for _, scope in list(islice(ended, _CLEANED_PER_ENTRY)):
                self._permits.drop_old_starts(scope, stamp)

    def rebuild(self) -> None:
        """Fill the queue's tables, when all others are loaded."""
        limits = [MAX_RUNS, *self._tables.requests_per_limit]
        for scope in (
            *(share_of(limit, "") for limit in limits),
            *(share_of(limit, tenant) for (limit, tenant, _), _ in self._turns.items()),
            *self._permits.scopes_with_starts(),
        ):
            self.refresh(scope)
