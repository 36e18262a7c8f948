"""Checks admission by comparing the store's runs, requests and permits after each entry.

The checks do not read the queue's own tables.
"""

from collections import Counter, defaultdict
from typing import Final, NamedTuple

from paxos_ray.machines.actors.calls import Store, wire_name
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_RUNS,
    Bounds,
    Lane,
    PermitRow,
    lane_in,
)
from paxos_ray.machines.actors.schema.run_rows import BEGUN, BLOCKED
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.operations import Operation, split_fields
from tests.simulator.workloads import limit_ledger
from tests.simulator.world.monitor import Violation

IN_TURN: Final = "tenants in turn"
BY_PRIORITY: Final = "lowest priority first"
STOPPED: Final = "nothing begins while stopped"
RUN_RATE: Final = "runs in a period"
"""The names of the checks."""


class _View(NamedTuple):
    """The store's state after an entry.

    Attributes:
        waiting: The runs and steps that are waiting without an offer, by lane.
        offers: The number of offers, by lane.
        holders: The lane of each permit and each started run.
    """

    waiting: dict[Lane, set[object]]
    offers: Counter[Lane]
    holders: dict[object, Lane]


class AdmissionLedger:
    """Checks the order and bounds of admissions.

    Attributes:
        lanes: The tenant and priority of each actor's runs.
        bounds: The current bounds of each limit and share.
        highest: The highest bounds so far.
        stopped: The stopped limits.
    """

    def __init__(self, counts: Counter[str]) -> None:
        self.lanes: dict[str, tuple[str, int]] = {}
        self.bounds: dict[str, Bounds] = {}
        self.highest: dict[str, Bounds] = {}
        self.stopped: set[str] = set()
        self._counts = counts
        self._view = _View({}, Counter(), {})
        # Per lane, how often each other lane overtook it.
        self._passed: dict[Lane, Counter[Lane]] = {}
        self._starts: defaultdict[str, list[int]] = defaultdict(list)  # run start times

    def check(self, tables: Tables, operation: Operation | None, now: int) -> None:
        """Check the store after applying an entry and its operation, if any."""
        before = self._view
        self._view = after = self._view_of(tables)
        if after == before:
            return
        served = after.offers.copy()
        served.subtract(before.offers)
        resumed = _resumed_permits(operation)
        for holder, lane in after.holders.items():
            if holder not in before.holders:
                self._check_start(lane, now)
                served[lane] += holder not in resumed
        self._passed = {
            lane: self._passed.get(lane, Counter())
            for lane, names in sorted(after.waiting.items())
            if not (served[lane] or before.offers[lane])
            and not names.isdisjoint(before.waiting.get(lane, ()))
            and self._has_room(lane, before)
            and self._has_room(lane, after)
        }
        for lane, passed in self._passed.items():
            for other, count in served.items():
                if other.limit == lane.limit:
                    self._check_passing(lane, passed, other, count)

    def note_new_bounds(self) -> None:
        """Reset fairness tracking, since a tenant may have had no capacity until now."""
        self._passed = {}
        self._view = self._view._replace(waiting={})

    def note_run_bounds(self, scopes: dict[str, Bounds]) -> None:
        """Require runs to start within these bounds from now on, even if they were higher.

        The store counts starts only while a rate is set, so earlier starts are forgotten.
        """
        self.highest |= scopes
        self.bounds |= scopes
        self._starts.clear()
        self.note_new_bounds()

    def _check_passing(self, lane: Lane, passed: Counter[Lane], other: Lane, count: int) -> None:
        if other.priority == lane.priority:
            passed[other] += count
            self._counts["tenant waits for its turn"] += count > 0
            if passed[other] > 1:
                raise Violation(IN_TURN, f"{other} is served twice while {lane} waits")
        elif count > 0:
            self._counts["priority goes first"] += 1
            if other.priority > lane.priority:
                raise Violation(BY_PRIORITY, f"{other} is served while {lane} waits")

    def _check_start(self, lane: Lane, now: int) -> None:
        """Check an admission. `LimitLedger` checks step bounds against actual executions."""
        if lane.limit in self.stopped:
            raise Violation(STOPPED, f"{lane} is served")
        if lane.limit != MAX_RUNS:
            return
        begun = [each for each in self._view.holders.values() if each.limit == MAX_RUNS]
        of_tenant = sum(each.tenant == lane.tenant for each in begun)
        for scope, count in ((MAX_RUNS, len(begun)), (lane.share, of_tenant)):
            bounds = self.highest.get(scope, Bounds())
            if 0 < bounds.at_once < count:
                raise Violation(limit_ledger.MAX_RUNS, f"{count} have begun in {scope!r}: {bounds}")
            self._starts[scope].append(now)
            recent = [each for each in self._starts[scope] if each >= now - bounds.period_ms]
            if 0 < bounds.rate < len(recent):
                raise Violation(RUN_RATE, f"runs begin in {scope!r} at {recent}: {bounds}")

    def _has_room(self, lane: Lane, view: _View) -> bool:
        """Return whether a lane's tenant is definitely below its own bounds."""
        bounds = self.bounds.get(lane.share, Bounds())
        users = [*view.holders.values(), *view.offers.elements()]
        used = sum(each.share == lane.share for each in users)
        self._counts["tenant waits for its bound"] += 0 < bounds.at_once <= used
        return not (bounds.rate or 0 < bounds.at_once <= used)

    def _view_of(self, tables: Tables) -> _View:
        view = _View(defaultdict(set), Counter(), {})
        for name, run in tables.runs.items():
            lane = Lane(MAX_RUNS, *self.lanes[run.key])
            if run.state == BLOCKED:
                view.waiting[lane].add(name)
            elif run.state in BEGUN:
                view.holders[run.number] = lane
        for step, request in tables.requests.items():
            lane = Lane(lane_in(request.lane).limit, *self.lanes[step[0]])
            if request.is_offered:
                view.offers[lane] += 1
            else:
                view.waiting[lane].add(step)
        for name, permit in tables.permits.items():
            view.holders[name] = lane_in(permit.lane)
        return view


def _resumed_permits(operation: Operation | None) -> list[tuple[str, str]]:
    """Return a commit's permits for attempts that replace lost ones.

    These attempts have already had their turn.
    """
    if operation is None:
        return []
    _, method, arguments = operation
    if method != wire_name(Store.commit_turns):
        return []
    (host, _), fields = split_fields(arguments)
    permits = map(PermitRow._make, fields.get("permits", ()))
    return [("" if row.is_detached else host, row.permit) for row in permits if row.is_resumed]
