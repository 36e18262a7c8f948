"""The bounds of a group's limits and the usage that counts toward them.

Usage consists of started runs, permits for step attempts, and recent starts.
"""

from collections.abc import Callable, Iterator
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_RUNS,
    MINUTE_MS,
    NO_BOUND,
    PROCESSES,
    Bounds,
    Lane,
    Permit,
    bounds_in,
    lane_in,
    parts_of,
    share_of,
)
from paxos_ray.machines.actors.schema.run_rows import BLOCKED
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.rate_clock import RateClock, row_ms
from paxos_ray.machines.standard.table import span
from paxos_ray.machines.values.paged_snapshot import Fields

_EARLIER_ROWS_PER_PERIOD: Final = 1_000  # below `Feature.WALL_CLOCK_RATES`, for periods over 60 s


class ActorPermits:
    """Tracks a group's permits and limit usage.

    Each permit has a name and an owner, which is either a host or `PROCESSES`. A *scope* is the
    name of a limit or of a tenant's share of it (see `share_of`).
    """

    __slots__ = (
        *("_last_ticket", "_permits", "_starts", "_starts_per_scope", "_tables"),
        *("bounds", "clock", "declared", "max_runs", "on_change", "stopped"),
    )

    on_change: Callable[[str], None]
    """Called with each scope whose usage changes. A share also implies its limit."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._permits = tables.permits
        self._starts = tables.starts
        self._starts_per_scope: dict[str, int] = {}
        self._last_ticket = 0
        self.bounds: dict[str, Fields] = {}
        """The plain bounds of each named limit. See `bounds_in`."""
        self.max_runs: int | Fields = NO_BOUND
        """The plain bounds of the group's runs. See `bounds_in`."""
        self.declared: dict[str, Any] = {}
        """The limits that programs most recently declared with the class."""
        self.stopped: dict[str, None] = {}
        """The limits whose admission is currently stopped."""
        self.clock = RateClock()
        """The clock used to timestamp starts."""

    @property
    def limits_runs(self) -> bool:
        """Whether a new run may have to wait."""
        return bool(self.max_runs) or MAX_RUNS in self.stopped

    def plain_bounds(self, limit: str) -> int | Fields:
        """Return a limit's plain bounds (see `bounds_in`). An unknown limit is unbounded."""
        return self.max_runs if limit == MAX_RUNS else self.bounds.get(limit, NO_BOUND)

    def bounds_of(self, scope: str) -> Bounds:
        """Return a limit's bounds, or its per-tenant bounds if `scope` is a share."""
        limit, tenant = parts_of(scope)
        return bounds_in(self.plain_bounds(limit), of_tenant=tenant is not None)

    def hosts(self) -> list[str]:
        """Return the hosts that hold permits."""
        return sorted(owner for owner in self._tables.permits_per_owner if owner != PROCESSES)

    def running(self, scope: str) -> int:
        """Return the number of permits held, or of runs that have started and not ended."""
        tables = self._tables
        limit, tenant = parts_of(scope)
        if limit != MAX_RUNS:
            counts = tables.permits_per_limit if tenant is None else tables.permits_per_share
            return counts.get(scope, 0)
        if tenant:
            return tables.begun_per_tenant.get(tenant, 0)
        begun = len(tables.active_runs) - tables.runs_per_state.get(BLOCKED, 0)
        return begun if tenant is None else begun - len(tables.begun_of_tenants)

    def counted_starts(self, scope: str) -> int:
        """Return the number of attempts or runs that count toward a rate."""
        tables = self._tables
        unbegun = tables.unbegun_per_limit.get(scope) or tables.unbegun_per_share.get(scope, 0)
        return self._starts_per_scope.get(scope, 0) + unbegun

    def room(self, scope: str) -> int:
        """Return a scope's free capacity. A share can have more than its limit does."""
        if scope in self.stopped:
            return 0
        bounds = self.bounds_of(scope)
        room = bounds.at_once - self.running(scope) if bounds.at_once else maxsize
        if bounds.rate:
            room = min(room, bounds.rate - self.counted_starts(scope))
        return room

    def scopes_with_starts(self) -> Iterator[str]:
        """Iterate over the scopes with counted starts. The order may vary between citizens."""
        return iter(self._starts_per_scope)

    def end_of_oldest_start(self, scope: str) -> int | None:
        """Return the last `clock` time at which the oldest start still counts, or None."""
        if scope not in self._starts_per_scope:
            return None
        (_, time_ms, _), _ = next(self._starts.items(*span(scope)))
        return time_ms + self.bounds_of(scope).period_ms

    def next_ticket(self) -> int:
        """Return the next number in the sequence shared by starts, waiting steps and turns."""
        self._last_ticket += 1
        return self._last_ticket

    def remove(self, limit: str) -> None:
        """Remove a named limit. Its steps receive offers and then learn that it is unknown."""
        self.bounds.pop(limit, None)
        self.declared.pop(limit, None)
        self.stopped.pop(limit, None)
        self._drop_starts(limit, before=maxsize)

    def give(self, owner: str, name: str, lane: Lane) -> None:
        """Grant a permit so that an attempt can start."""
        self.give_back(owner, name)  # this process name may hold a permit in another lane
        self._permits.put((owner, name), Permit(lane.plain()))
        self.on_change(lane.share)

    def note_begun(self, owner: str, name: str, context: Context) -> None:
        """Record that the attempt holding this permit has started."""
        permit = self._permits.get((owner, name))
        if permit is not None and not permit.has_begun:
            self._permits.put((owner, name), permit._replace(has_begun=True))
            self.count_start(lane_in(permit.lane), context)

    def count_start(self, lane: Lane, context: Context) -> None:
        """Count an attempt or run toward its limit's rate and its tenant's rate."""
        for scope in (lane.limit, share_of(lane.limit, lane.tenant)):
            if (bounds := self.bounds_of(scope)).rate:
                self._add_start(scope, bounds.period_ms, context)
        self.on_change(lane.share)

    def _add_start(self, scope: str, period_ms: int, context: Context) -> None:
        """Record a start, merging the starts just before it into the same row.

        The merged starts count for slightly longer, so the rate is never exceeded.
        """
        now_ms = self.clock.time_at(context.stamp)
        earlier = 0
        if interval_ms := _row_ms(period_ms, context.level):
            recent: Any = (scope, now_ms - now_ms % interval_ms), (scope, maxsize)
            earlier = sum(1 + row.value for _, row in self._starts.items(*recent))
            self._starts.clear(*recent)
        self._starts.put((scope, now_ms, self.next_ticket()), (earlier,))
        self._starts_per_scope[scope] = self._starts_per_scope.get(scope, 0) + 1

    def give_back(self, owner: str, name: str) -> None:
        """Release the permit of an attempt that ended or will never start."""
        if (permit := self._permits.pop((owner, name))) is not None:
            self.on_change(lane_in(permit.lane).share)

    def free(self, host: str, context: Context) -> None:
        """Release a dead host's permits, assuming that its attempts had just started."""
        for (_, name), _ in list(self._permits.items(*span(host))):
            self.note_begun(host, name, context)
            self.give_back(host, name)

    def drop_old_starts(self, scope: str, stamp: int) -> None:
        """Forget the starts that are older than the period."""
        if scope in self._starts_per_scope:
            now_ms = self.clock.time_at(stamp)
            self._drop_starts(scope, before=now_ms - self.bounds_of(scope).period_ms)

    def _drop_starts(self, scope: str, before: int) -> None:
        old: Any = (scope,), (scope, before)
        if dropped := sum(1 + row.value for _, row in self._starts.items(*old)):
            self._starts.clear(*old)
            if left := self._starts_per_scope.pop(scope) - dropped:
                self._starts_per_scope[scope] = left
            self.on_change(scope)

    def snapshot(self) -> dict[str, Any]:
        """Return the permit state for the store's head."""
        head: dict[str, Any] = {"bounds": self.bounds.copy(), "last ticket": self._last_ticket}
        later = {  # snapshots of earlier feature levels must not have these keys
            "declared limits": self.declared.copy(),
            "max runs": self.max_runs,
            "stopped limits": sorted(self.stopped),
            "rate clock": tuple(self.clock) if any(self.clock) else (),
        }
        return head | {key: value for key, value in later.items() if value}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self.bounds = dict(head.get("bounds", {}))
        self.declared = dict(head.get("declared limits", {}))
        max_runs = head.get("max runs", NO_BOUND)
        self.max_runs = max_runs if type(max_runs) is tuple else natural(max_runs)
        self.stopped = dict.fromkeys(head.get("stopped limits", ()))
        self.clock = RateClock(*map(natural, head.get("rate clock", ())))
        self._last_ticket = natural(head.get("last ticket", 0))
        for (scope, _, _), row in self._starts.items():
            self._starts_per_scope[scope] = self._starts_per_scope.get(scope, 0) + 1 + row.value


def _row_ms(period_ms: int, level: int) -> int:
    """Return the length of the interval whose starts share a row, or 0 for no sharing."""
    if level >= Feature.WALL_CLOCK_RATES:
        return row_ms(period_ms)
    return period_ms // _EARLIER_ROWS_PER_PERIOD if period_ms > MINUTE_MS else 0
