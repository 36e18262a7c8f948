"""The `starts` workload: `admission` with a `max_runs` limit that comes and goes.

A host activates a new run early if it has read that the group has no such limit. In this workload,
a limit, rate, tenant bound or stop often arrives between that read and the host's commit, forcing
the store to overrule the host. In a quarter of the schedules, starts that join only a queued run
race with these activations too.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from paxos_ray.durable.data.protocol import BATCH_BYTES, DELETE
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.attribute_rows import GivenAttributes
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS, Bounds, share_of
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, FOR_RUNS, QUEUED
from paxos_ray.machines.errors import TooManyMessages
from paxos_ray.machines.operations import Operation, encode_pass
from tests.simulator.workloads.actor_ledger import CALL, QUERY
from tests.simulator.workloads.actor_schedule import FAULTS, FAULTS_MS
from tests.simulator.workloads.admission_schedule import TENANTS, AdmissionSchedule
from tests.simulator.workloads.joining_caller import repeat_join, start_or_join
from tests.simulator.workloads.workflow_methods import Code
from tests.simulator.workloads.workflow_processes import WAYS, WorkflowCaller
from tests.simulator.workloads.workflow_schedule import ORDERS

_FIRST_MS: Final = 100  # by then, the first hosts usually have their slots
_LAST_MS: Final = 500
_PERIOD_MS: Final = 50


class StartSchedule(AdmissionSchedule):
    """A seed's `starts` schedule. `note` is called with a line for each event."""

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        if self._random.random() < 0.7:  # a full batch has no space for an activation
            self._batch_bytes = BATCH_BYTES
        self._is_pinned = self._random.random() < 0.3
        self._is_brief = self._random.random() < 0.6  # only longer runs start by sending a message
        self._has_joins = seed % 4 == 1
        self._started: set[int] = set()  # the numbers of the runs that have ever left the queue

    def _choose_keys(self) -> None:
        super()._choose_keys()
        del self._keys[self._random.randint(2, 4) :]

    def _code_of(self, version: int) -> Code:
        return (
            super()._code_of(version)._replace(is_pinned=self._is_pinned, is_brief=self._is_brief)
        )

    def _plan(self) -> None:
        random = self._random
        clock = self._clock
        self._deploy(0, random.choice((1, 2)))
        self._island.after_entry = self._check_entry
        caller = WorkflowCaller(self._island, "p", self._hosts)
        self._callers = [caller]
        self._ledger.on_early = self._race
        self._set_bounds("a", Bounds(at_once=random.randint(2, 9)), Bounds())
        if random.random() < 0.6:  # an activation that needs a permit cannot share a commit
            self._ledger.limits.highest.clear()
        for key in self._keys:
            self._plan_start(caller, key, random.randrange(_FIRST_MS, _LAST_MS))
        faults = ("scale", "dismiss") if self._ledger.is_planned else (*FAULTS, "kill", "kill")
        for fault in random.choices([*faults, "snapshot"], k=random.choice((1, 2, 2))):
            clock.at(random.randrange(_FIRST_MS, _LAST_MS + 100), self._inject, fault)

    def _plan_start(self, caller: WorkflowCaller, key: str, at_ms: int) -> None:
        random = self._random
        way = random.choice(("start", "start", random.choice(WAYS)))
        tenant = random.choice(TENANTS) if way == "start" else ""
        self._admission.lanes[key] = tenant, 0
        caller.after(
            at_ms, caller.start, way, key, GivenAttributes(tenant, 0, ()) if tenant else ()
        )
        if random.random() < 0.2:  # at any point while the run is starting
            self._clock.at(at_ms + 3 * self._island.delay(), self._hold_runs)
        if self._has_joins:
            for _ in range(random.randint(1, 3)):
                self._clock.at(at_ms + random.randrange(60), self._join_queued, key)

    def _join_queued(self, key: str) -> None:
        tenant, _ = self._admission.lanes[key]
        attributes = GivenAttributes(tenant, 0, ()) if tenant else None
        has_key = self._random.random() < 0.5
        self._island.append(encode_pass())  # or the start's own entry could fire a timer
        ruled_out = self._started | self._runs_ahead_of_mail(key)
        with suppress(TooManyMessages):
            join = start_or_join(self._island, key, has_key, ruled_out, attributes)
            self._clock.after(self._island.delay(), repeat_join, self._island, join)

    def _runs_ahead_of_mail(self, key: str) -> set[int]:
        """Return the numbers of an actor's runs that one of its waiting messages would follow."""
        runs = {run.id: run.number for _, run in self._tables.runs.items() if run.key == key}
        waiting = (mail for _, mail in self._tables.mail.items() if mail.key == key)
        line = [mail.id for mail in waiting if mail.method not in FOR_RUNS]
        return {number for id, number in runs.items() if line and id != line[-1]}

    def _check_entry(self, operation: Operation | None) -> None:
        super()._check_entry(operation)
        if self._has_joins:
            runs = (run for _, run in self._tables.runs.items())
            self._started.update(run.number for run in runs if run.state not in (QUEUED, BLOCKED))

    def _race(self, key: str) -> None:
        """Let other things happen while an early activation is on its way to the store."""
        random = self._random
        if self._clock.now >= FAULTS_MS:
            return
        if random.random() < 0.4:
            self._hold_runs()
        if random.random() < 0.3:
            runs = [run for run in self._island.runs() if run.key == key]
            for run in runs:
                self._issue_order(random.choice(list(ORDERS)), run)
        if random.random() < 0.3:
            (caller,) = self._callers
            caller.after(0, caller.make, random.choice((CALL, QUERY, DELETE)), key)
        if self._has_joins and random.random() < 0.3:
            self._join_queued(key)

    def _hold_runs(self) -> None:
        """Limit or stop the admission of runs for a while."""
        random = self._random
        duration_ms = random.choice((5, 20, 60, 150))
        if random.random() < 0.5:
            self._stop(MAX_RUNS, True)
            self._clock.after(duration_ms, self._stop, MAX_RUNS, False)
        else:
            self._limit_runs(self._draw_bounds(1, share=0.8), self._draw_bounds(1, share=0.5))
            self._clock.after(duration_ms, self._limit_runs, Bounds(), Bounds())

    def _limit_runs(self, whole: Bounds, of_tenant: Bounds) -> None:
        self._ledger.counts["changed limit"] += 1
        # The store remembers rate-limited starts for one period, even if the rate has been removed
        # by then.
        whole = whole._replace(period_ms=_PERIOD_MS)
        of_tenant = of_tenant._replace(period_ms=_PERIOD_MS)
        shares = {share_of(MAX_RUNS, tenant): of_tenant for tenant in TENANTS}
        self._admission.note_run_bounds({MAX_RUNS: whole, **shares})
        self._island.change(Store.set_bounds, (*whole, *of_tenant), {}, is_declared=False)
