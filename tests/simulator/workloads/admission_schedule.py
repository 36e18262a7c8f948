"""The `admission` workload: `limits` with tenants, priorities and more, shorter runs.

Limits have per-tenant bounds, and are stopped and resumed.

In addition to the `limits` checks, no tenant may be served twice while another with the same
priority is waiting and has capacity, and no priority may be served before a lower-numbered one. No
tenant state may remain at the end.
"""

from collections.abc import Callable
from typing import Final

from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS, Bounds, share_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.operations import Operation
from tests.simulator.workloads.actor_ledger import GROUP, keys_in_few_slots
from tests.simulator.workloads.actor_schedule import FAULTS, FAULTS_MS
from tests.simulator.workloads.admission_ledger import AdmissionLedger
from tests.simulator.workloads.limit_schedule import LimitSchedule
from tests.simulator.workloads.workflow_methods import Code
from tests.simulator.workloads.workflow_processes import WorkflowCaller
from tests.simulator.workloads.workflow_schedule import ORDERS

_KEYS: Final = [key for keys in keys_in_few_slots(2, 4) for key in keys]
TENANTS: Final = "", "acme", "bolt"
_PERIODS_MS: Final = 50, 200
_STEP_LIMIT: Final = "a"
_RATES: Final = {"step emits": 0.0, "slow step": 0.1, "step fails": 0.2, "late read": 0.04}


class AdmissionSchedule(LimitSchedule):
    """A seed's `admission` schedule. `note` is called with a line for each event."""

    stored_share = 0.06

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        self._misfit = 0
        self._admission = AdmissionLedger(self._ledger.counts)
        self._ledger.limits.tenant_of = lambda key: self._admission.lanes[key][0]
        self._ledger.limits.notes_calls = True

    @property
    def _has_long_steps(self) -> bool:
        return self.seed % 16 == 2

    @property
    def _tables(self) -> Tables:
        tables: Tables = self._island.replica._objects.messages.stores[GROUP]._tables  # noqa: SLF001
        return tables

    def _draw_rates(self, highest: dict[str, float]) -> dict[str, float]:
        rates = super()._draw_rates(highest)
        return {name: min(rate, _RATES.get(name, rate)) for name, rate in rates.items()}

    def _choose_keys(self) -> None:
        self._keys[:] = self._random.sample(_KEYS, self._random.randint(4, 6))

    def _code_of(self, version: int) -> Code:
        return super()._code_of(version)._replace(is_brief=True)

    def _plan(self) -> None:
        random = self._random
        clock = self._clock
        self._deploy(0, random.choice((1, 2)))
        self._island.after_entry = self._check_entry
        caller = WorkflowCaller(self._island, "p", self._hosts)
        self._callers = [caller]
        tenants = random.sample(TENANTS, random.choice((2, 2, 3)))
        priorities = random.choice(((0,), (0,), (-1, 0), (0, 0, 3)))
        for key in self._keys:
            tenant = random.choice(tenants)
            priority = random.choice(priorities)
            self._admission.lanes[key] = tenant, priority
            caller.after(random.randrange(60), caller.start, "start", key, (tenant, priority, ()))
        limits = [_STEP_LIMIT, MAX_RUNS][: random.randint(1, 2)]
        for limit in limits:
            self._set_bounds(limit, self._draw_bounds(3), self._draw_bounds(2, share=0.5))
        if random.random() < 0.3:
            clock.at(self._busy_time(), self._change_bounds, random.choice(limits))
        if random.random() < 0.3:
            limit = random.choice((_STEP_LIMIT, MAX_RUNS))
            stop_ms = random.randrange(300)
            clock.at(stop_ms, self._stop, limit, True)
            clock.at(random.randrange(stop_ms + 1, FAULTS_MS), self._stop, limit, False)
        for order in random.choices(list(ORDERS), k=random.randint(0, 2)):
            clock.at(self._busy_time(), self._order_random_run, order)
        faults = ("scale", "dismiss") if self._ledger.is_planned else (*FAULTS, "kill", "kill")
        for fault in random.choices([*faults, "snapshot"], k=random.choice((1, 1, 2))):
            clock.at(self._busy_time(), self._inject, fault)

    def _draw_bounds(self, most: int, share: float = 1.0) -> Bounds:
        random = self._random
        if random.random() >= share:
            return Bounds()
        at_once = random.randint(1, most)
        rate = random.randint(1, most)
        at_once, rate = random.choice(((at_once, 0), (at_once, 0), (0, rate), (at_once, rate)))
        return Bounds(at_once, rate, random.choice(_PERIODS_MS))

    def _set_bounds(self, limit: str, whole: Bounds, of_tenant: Bounds) -> None:
        ledger = self._admission
        highest = ledger.highest if limit == MAX_RUNS else self._ledger.limits.highest_shares
        scopes = {limit: whole, **{share_of(limit, each): of_tenant for each in TENANTS}}
        for scope, bounds in scopes.items():
            table = self._ledger.limits.highest if scope == _STEP_LIMIT else highest
            table[scope] = max(table.get(scope, bounds), bounds)
        ledger.bounds |= scopes
        ledger.note_new_bounds()
        plain = *whole, *of_tenant
        if limit == MAX_RUNS:
            self._island.change(Store.set_bounds, plain, {}, is_declared=False)
        else:
            self._island.change(Store.set_bounds, None, {limit: plain}, is_declared=False)

    def _change_bounds(self, limit: str) -> None:
        self._ledger.counts["changed limit"] += 1

        def changed(scope: str) -> Bounds:
            *old, period_ms = self._admission.bounds[scope]
            change = self._random.choice((-1, 1))
            at_once, rate = (each and max(each + change, 1) for each in old)
            return Bounds(at_once, rate, period_ms)

        self._set_bounds(limit, changed(limit), changed(share_of(limit, "")))

    def _stop(self, limit: str, is_stopped: bool) -> None:
        self._ledger.counts["stopped limit"] += is_stopped
        self._admission.stopped.discard(limit)
        self._island.change(Store.stop_admission, limit, is_stopped)
        if is_stopped:
            self._admission.stopped.add(limit)

    def _check_entry(self, operation: Operation | None) -> None:
        self._admission.check(self._tables, operation, self._clock.now)

    def _unfinished(self) -> str | None:
        if (unfinished := super()._unfinished()) is not None:
            return unfinished
        tables = self._tables
        names = "lane_turns", "fronts", "ready_limits", "blocked_runs", "begun_of_tenants", "starts"
        left = [name for name in (*names, "oldest_starts") if len(getattr(tables, name))]
        return f"the queue has kept rows in {left}" if left else None
