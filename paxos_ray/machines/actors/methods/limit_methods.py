"""The methods of the store of durable actors that concern its limits. Each of them can safely be
repeated."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.runs.records import ActorRuns
from paxos_ray.machines.actors.schema.answers import Blockage, LimitsSummary
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_LIMITS,
    NO_BOUND,
    PROCESSES,
    Bounds,
    LimitUse,
    PermitRow,
    Refusals,
)
from paxos_ray.machines.actors.schema.run_rows import BEGUN, ENDED, RunRecord, RunRow
from paxos_ray.machines.actors.schema.step_rows import ASK, AttemptName, StepOrder
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    NATURAL,
    TEXT,
    ArgumentKind,
    list_of,
    maybe,
)
from paxos_ray.machines.values.paged_snapshot import Fields

_MAX_RUNS: Final = ""  # its name among the declared limits
_NAMED_PARENTS: Final = 3
_SEARCHED_GUESTS: Final = 100  # runs beyond the limit that have no queued descendant
_SEARCHED_CHILDREN: Final = 20  # of one run in one group
_SEARCHED_DESCENDANTS: Final = 20  # whose children are searched, for each run under the limit


def _are_bounds(value: object) -> bool:
    is_row = type(value) is tuple and len(value) == len(Bounds._fields)
    return value is None or (is_row and all(map(NATURAL.fits, value)))  # type: ignore[call-overload]


_LIMITS: Final = ArgumentKind(
    "bounds by name",
    lambda value: (
        type(value) is dict
        and all(TEXT.fits(name) and name and _are_bounds(each) for name, each in value.items())
    ),
)
_for_limits = since(Feature.LIMITS)


class LimitMethods(StoreBase):
    """A base of `ActorStore`."""

    __slots__ = ()

    @_for_limits
    @change(max_runs=maybe(NATURAL), limits=_LIMITS, is_declared=FLAG)
    def set_limits(
        self,
        context: Context,
        max_runs: int | None,
        limits: dict[str, Fields | None],
        is_declared: bool,
    ) -> None:
        """Set `max_runs` unless it is None, and set or remove these `limits`. A value `is_declared`
        if a program passes it with the class. Then it has an effect only if it is new, so that a
        program which restarts does not undo what an operator has set."""
        given: dict[str, Any] = limits if max_runs is None else {_MAX_RUNS: max_runs, **limits}
        permits = self._permits
        declared = permits.declared
        if is_declared:
            given = {
                n: each for n, each in given.items() if each is None or each != declared.get(n)
            }
        after = {**permits.bounds, **given, _MAX_RUNS: None}
        if sum(each is not None for each in after.values()) > MAX_LIMITS:
            raise InvalidArguments(f"a group of actors can have at most {MAX_LIMITS} limits")
        for name, value in given.items():
            if value is None:
                permits.remove(name)
                continue
            if name == _MAX_RUNS:
                self._runs.max_runs = value
            else:
                permits.bounds[name] = value
            if is_declared:
                declared[name] = value

    @_for_limits
    @change(host=TEXT)
    def free_permits(self, context: Context, host: str) -> None:
        """The supervisor has seen that the process of a departed host is gone."""
        if host in self._departed_hosts():
            self._permits.free(host, context.stamp)

    @_for_limits
    @query(keys=list_of(TEXT))
    def held_runs(self, keys: list[str]) -> list[str] | None:
        """Those of these actors whose runs wait for `max_runs`; None if there is no such limit.
        The name is part of the protocol."""
        if self._runs.max_runs == NO_BOUND:
            return None
        return [key for key in keys if self._runs.blocked_run(key) is not None]

    @since(Feature.QUEUED_ACTORS)
    @query(limit=TEXT, keys=list_of(TEXT))
    def queued_actors(self, limit: str, keys: list[str]) -> list[str]:
        """Those of these actors that a limit `blocks`."""
        return [key for key in keys if self._runs.queues.blocks(limit, key)]

    @_for_limits
    @change(keys=list_of(TEXT))
    def admit_runs(self, context: Context, keys: list[str]) -> None:
        """Let the runs of these actors begin beyond `max_runs`: rule "awaited runs pass"."""
        self._runs.admit(context, keys)

    def _report_permits(
        self, context: Context, host: str, begun: Iterable[str], ended: Iterable[str]
    ) -> None:
        """A host reports on its permits whether it still has their slots or not."""
        for permit in begun:
            self._permits.note_begun(host, permit, context.stamp)
        for permit in ended:
            self._permits.give_back(host, permit)

    def _apply_permits(self, context: Context, host: str, rows: Iterable[PermitRow]) -> Refusals:
        """Apply the accepted rows of a commit."""
        queues = self._runs.queues
        bounds = self._permits.bounds
        queued = []
        unknown = []
        for row in rows:
            name = row.key, row.id, row.step
            if not row.limit:
                queues.withdraw(name)
            elif not row.permit:
                queues.wait(name, row.limit)
            elif row.limit not in bounds:
                queues.withdraw(name)
                unknown.append(row.permit)
            elif not queues.take(PROCESSES if row.is_detached else host, row, context.stamp):
                queued.append(row.permit)
        return Refusals(queued, unknown, sorted(bounds) if unknown else [])

    def _departed_hosts(self) -> list[str]:
        """Those that the group has given up or let go, and whose attempts may still be running."""
        return [host for host in self._permits.hosts() if self._hosts.view(host) is None]

    def _blockage(self) -> Blockage | None:
        """None unless runs with queued descendants fill `max_runs` by themselves."""
        runs = self._runs
        spare = min(runs.begun_count - runs.max_runs, _SEARCHED_GUESTS)
        if spare < 0 or not runs.blocked_count:
            return None
        families = []
        since_ms = 0
        for parent in runs.listed(list(BEGUN), before=maxsize):
            if (found := self._blocked_descendant(parent)) is not None:
                child, blocked = found
                families.append((parent.key, parent.id, child.key, child.id))
                since_ms = max(since_ms, blocked.changed_ms)
            elif spare:
                spare -= 1
            else:
                return None
        return Blockage(len(families), families[-_NAMED_PARENTS:][::-1], since_ms)

    def _blocked_descendant(self, parent: RunRecord) -> tuple[RunRecord, RunRecord] | None:
        """A descendant in this group that `max_runs` blocks, and the blocked run of its actor. The
        limit admits the earliest first, so only the latest descendants are searched."""
        left = _SEARCHED_DESCENDANTS
        ancestors = deque([self._runs.parent_id(parent)])
        while ancestors:
            ancestor = ancestors.popleft()
            for runs in self._runs_of_all_groups():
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

    def _runs_of_all_groups(self) -> list[ActorRuns]:
        return [store._runs for _, store in sorted(self.island.stores.items())]  # noqa: SLF001

    def _limits_summary(self) -> LimitsSummary:
        summary: LimitsSummary = {}
        runs = self._runs
        if runs.max_runs:
            use = LimitUse(runs.max_runs, NO_BOUND, runs.begun_count, 0, runs.blocked_count)
            summary["max_runs"] = tuple(use)
            if (blockage := self._blockage()) is not None:
                summary["blockage"] = tuple(blockage)
        if bounds := self._permits.bounds:
            summary["limits"] = {name: tuple(runs.queues.use(name)) for name in bounds}
        if departed := self._departed_hosts():
            summary["departed"] = departed
        return summary


def without_refused(rows: list[RunRow], refusals: Refusals) -> list[RunRow]:
    """The rows of a commit, without the orders that would begin refused attempts in processes."""
    refused = frozenset((*refusals.queued, *refusals.unknown))
    if not refused:
        return rows

    def is_refused(row: RunRow, fields: Fields) -> bool:
        order = StepOrder._make(fields)
        process = AttemptName(row.key, row.id, order.tag, order.number).process
        return order.action == ASK and process in refused

    return [
        row._replace(orders=tuple(each for each in row.orders if not is_refused(row, each)))
        for row in rows
    ]
