"""Store operations for limits. All of them are idempotent."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.actors.schema.answers import Blockage, LimitsSummary
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_LIMITS,
    MAX_RUNS,
    MINUTE_MS,
    NO_BOUND,
    Bounds,
    LimitDetails,
    LimitUse,
    share_of,
)
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import BEGUN, ENDED, RunRecord
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.rate_clock import ClockJump
from paxos_ray.machines.standard.table import span
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    NATURAL,
    TEXT,
    ArgumentKind,
    list_of,
    maybe,
)
from paxos_ray.machines.values.paged_snapshot import Fields

_NAMED_PARENTS: Final = 3
_SEARCHED_GUESTS: Final = 100  # runs beyond the limit that have no queued descendant
_SEARCHED_TENANTS: Final = 5  # tenants blocked by their own bounds
_SEARCHED_WITHOUT_TENANT: Final = 1_000  # started runs scanned to find those without a tenant
_SEARCHED_CHILDREN: Final = 20  # per run and group
_SEARCHED_DESCENDANTS: Final = 20  # descendants to expand for each run under the limit


def are_bounds(value: Any, parts: int = 1) -> bool:
    """Return whether a value holds `parts` flattened `Bounds` (limit, then tenant)."""
    is_row = type(value) is tuple and len(value) == parts * len(Bounds._fields)
    return is_row and all(map(NATURAL.fits, value))


def _by_name(fits: Callable[[object], bool]) -> ArgumentKind:
    return ArgumentKind(
        "bounds by name",
        lambda value: (
            type(value) is dict
            and all(TEXT.fits(name) and name for name in value)
            and all(each is None or fits(each) for each in value.values())
        ),
    )


NARROW_LIMITS: Final = _by_name(are_bounds)
_WIDE_LIMITS: Final = _by_name(lambda value: are_bounds(value) or are_bounds(value, parts=2))
_WIDE_MAX_RUNS: Final = ArgumentKind(
    "a number or bounds", lambda value: NATURAL.fits(value) or are_bounds(value, parts=2)
)
_for_limits = since(Feature.LIMITS)


class LimitMethods(StoreBase):
    """`ActorStore` mixin for limits."""

    __slots__ = ()

    @since(Feature.ADMISSION)
    @change(max_runs=maybe(_WIDE_MAX_RUNS), limits=_WIDE_LIMITS, is_declared=FLAG)
    def set_bounds(
        self,
        context: Context,
        max_runs: int | Fields | None,
        limits: dict[str, Fields | None],
        is_declared: bool,
    ) -> None:
        """Set `max_runs` unless it is None, and set or remove the given `limits`.

        Each value contains all of a limit's bounds (see `bounds_in`). `is_declared` means that a
        program passed the values with the class. They then take effect only if they changed, so
        restarting a program does not undo an operator's settings.
        """
        for name, value in self._take_changed_limits(max_runs, limits, is_declared):
            self._set_limit(name, value)

    def _take_changed_limits(
        self, max_runs: int | Fields | None, limits: dict[str, Fields | None], is_declared: bool
    ) -> Iterator[tuple[str, Any]]:
        """Yield each limit that needs to be set, then record its declaration."""
        given: dict[str, Any] = limits if max_runs is None else {MAX_RUNS: max_runs, **limits}
        permits = self._permits
        declared = permits.declared
        if is_declared:
            given = {
                n: each for n, each in given.items() if each is None or each != declared.get(n)
            }
        after = {**permits.bounds, **given, MAX_RUNS: None}
        if sum(each is not None for each in after.values()) > MAX_LIMITS:
            raise InvalidArguments(f"a group of actors can have at most {MAX_LIMITS} limits")
        for name, value in given.items():
            yield name, value
            if is_declared and value is not None:
                declared[name] = value

    def _set_limit(self, name: str, value: Any) -> None:
        permits = self._permits
        any_share = share_of(name, "")
        of_tenants = permits.bounds_of(any_share)
        if value is None:
            permits.remove(name)
        elif name == MAX_RUNS:
            permits.max_runs = value
        else:
            permits.bounds[name] = value
        if permits.bounds_of(any_share) != of_tenants:
            self._runs.admission.refresh_tenants(name)
        self._runs.admission.refresh(name)

    @since(Feature.ADMISSION)
    @change(limit=TEXT, is_stopped=FLAG)
    def stop_admission(self, context: Context, limit: str, is_stopped: bool) -> list[str] | None:
        """Stop or resume a limit. If it is unknown, return the known limit names."""
        permits = self._permits
        if limit != MAX_RUNS and limit not in permits.bounds:
            return sorted(permits.bounds)
        if is_stopped:
            permits.stopped[limit] = None
        else:
            permits.stopped.pop(limit, None)
        self._runs.admission.refresh(limit)
        return None

    @_for_limits
    @change(host=TEXT)
    def free_permits(self, context: Context, host: str) -> None:
        """Free a departed host's permits once the supervisor sees that its process is gone."""
        if host in self._departed_hosts():
            self._permits.free(host, context)

    @_for_limits
    @query(keys=list_of(TEXT))
    def held_runs(self, keys: list[str]) -> list[str] | None:
        """Return the actors in `keys` whose runs are waiting for `max_runs`.

        Returns None if there is no such limit. The method name is part of the protocol.
        """
        if not self._permits.limits_runs:
            return None
        return [key for key in keys if self._runs.blocked_run(key) is not None]

    @since(Feature.QUEUED_ACTORS)
    @query(limit=TEXT, keys=list_of(TEXT))
    def queued_actors(self, limit: str, keys: list[str]) -> list[str]:
        """Return the actors in `keys` that a limit `blocks`."""
        return [key for key in keys if self._runs.requests.blocks(limit, key)]

    @_for_limits
    @change(keys=list_of(TEXT))
    def admit_runs(self, context: Context, keys: list[str]) -> None:
        """Let these actors' runs start in excess of `max_runs` (rule "awaited runs pass")."""
        self._runs.admit(context, keys)

    def note_clock_jump(self, jump: ClockJump) -> None:
        """Notify rates and timers of a wall-clock jump. See `RateClock.after_jump`."""
        self._permits.clock = self._permits.clock.after_jump(jump)
        if jump.ms < 0:
            self._mail.note_clock_set_back()

    def _departed_hosts(self) -> list[str]:
        """Return the removed or retired hosts whose attempts may still be running."""
        return [host for host in self._permits.hosts() if self._hosts.view(host) is None]

    def _blockage(self) -> tuple[str | None, Blockage] | None:
        """Detect when runs with queued descendants fill `max_runs` or a tenant's bound.

        Returns the tenant (None for the whole limit) and the blockage, or None if there is none.
        """
        runs = self._runs
        if not runs.blocked_count:
            return None
        for tenant in (None, *first(runs.admission.full_tenants(MAX_RUNS), _SEARCHED_TENANTS)):
            if (blockage := self._blockage_of(tenant)) is not None:
                return tenant, blockage
        return None

    def _begun_runs(self, tenant: str | None) -> Iterable[RunRecord]:
        """Return the started runs of one tenant, or of all if None, newest first."""
        tables = self._tables
        if tenant:
            rows = tables.begun_of_tenants.items(*span(tenant), reverse=True)
            return (tables.runs[key, id] for _, (key, id) in rows)
        begun = self._runs.listed(list(BEGUN), before=maxsize)
        if tenant is None:
            return begun
        latest = first(begun, _SEARCHED_WITHOUT_TENANT)
        return (run for run in latest if not self._tables.attributes_of((run.key, run.id)).tenant)

    def _blockage_of(self, tenant: str | None) -> Blockage | None:
        scope = MAX_RUNS if tenant is None else share_of(MAX_RUNS, tenant)
        at_once = self._permits.bounds_of(scope).at_once
        spare = min(self._permits.running(scope) - at_once, _SEARCHED_GUESTS)
        if spare < 0 or not at_once:
            return None
        families = []
        since_ms = 0
        for parent in self._begun_runs(tenant):
            if (found := self._blocked_descendant(parent)) is not None:
                child, blocked = found
                families.append((parent.key, parent.id, child.key, child.id))
                since_ms = max(since_ms, blocked.changed_ms)
            elif spare:
                spare -= 1
            else:
                return None
        if len(families) < at_once:
            return None
        return Blockage(len(families), families[-_NAMED_PARENTS:][::-1], since_ms)

    def _blocked_descendant(self, parent: RunRecord) -> tuple[RunRecord, RunRecord] | None:
        """Find a descendant in this group that `max_runs` blocks, and its actor's blocked run.

        The limit admits the oldest runs first, so only the newest descendants are searched.
        """
        left = _SEARCHED_DESCENDANTS
        ancestors = deque([self._runs.parent_id(parent)])
        stores = sorted(self.island.stores.items())
        while ancestors:
            ancestor = ancestors.popleft()
            for _, store in stores:
                runs: ActorRuns = store._runs  # noqa: SLF001 - same class
                for name in first(runs.families.latest_children(ancestor), _SEARCHED_CHILDREN):
                    child = runs.get(*name)
                    if child is None or child.state in ENDED:
                        continue
                    if runs is self._runs and (blocked := runs.blocked_run(child.key)) is not None:
                        return child, blocked
                    if left:
                        left -= 1
                        ancestors.append(runs.parent_id(child))
        return None

    def _use_of(self, limit: str) -> LimitUse:
        permits = self._permits
        at_once, rate, period_ms = permits.bounds_of(limit)
        per_minute = rate if period_ms == MINUTE_MS else NO_BOUND
        last_minute = permits.counted_starts(limit) if per_minute else 0
        waiting = self._tables.requests_per_limit.get(limit, 0)
        if limit == MAX_RUNS:
            waiting = self._runs.blocked_count
        return LimitUse(at_once, per_minute, permits.running(limit), last_minute, waiting)

    def _limits_summary(self) -> LimitsSummary:
        summary: LimitsSummary = {}
        permits = self._permits
        names = list(permits.bounds)
        if names:
            summary["limits"] = {name: plain_row(self._use_of(name)) for name in names}
        if permits.limits_runs:
            names.append(MAX_RUNS)
            summary["max_runs"] = plain_row(self._use_of(MAX_RUNS))
            if (found := self._blockage()) is not None:
                tenant, blockage = found
                summary["blockage"] = plain_row(blockage)
                if tenant is not None:
                    summary["blocked_tenant"] = tenant
        for name in names:
            bounds = permits.plain_bounds(name)
            has_period = permits.bounds_of(name).period_ms != MINUTE_MS
            if has_period or are_bounds(bounds, parts=2) or name in permits.stopped:
                details = LimitDetails(
                    bounds, permits.counted_starts(name), name in permits.stopped
                )
                summary.setdefault("limit_details", {})[name] = plain_row(details)
        if departed := self._departed_hosts():
            summary["departed"] = departed
        return summary
