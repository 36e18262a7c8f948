"""The `workflows` workload: `actors` with runs and an operator who manages them.

Once the faults end, the operator does only what the manual calls for: sends the signals that runs
are waiting for, deploys compatible code, and retries failures. Every run must then finish.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.protocol import DELETE
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.answers import LoadedActor
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    END_RUN,
    ENDED,
    FAILED,
    PAUSED,
    SIGNAL_RUN,
    RunRecord,
)
from paxos_ray.machines.errors import TooManyMessages, UnknownRun, WrongRunState
from tests.simulator.schedules.schedule import Summary
from tests.simulator.workloads import actor_schedule
from tests.simulator.workloads.actor_ledger import CALL, MESSAGE, QUERY
from tests.simulator.workloads.actor_schedule import FAULTS, FAULTS_MS, ActorSchedule
from tests.simulator.workloads.coroutines import drive
from tests.simulator.workloads.step_processes import SimulatedRay, supervise
from tests.simulator.workloads.workflow_ledger import (
    LEFT,
    WORKFLOW,
    WorkflowIsland,
    WorkflowLedger,
)
from tests.simulator.workloads.workflow_methods import Code
from tests.simulator.workloads.workflow_processes import WAYS, WorkflowCaller, WorkflowHost
from tests.simulator.world.monitor import Violation

RATES: Final = {
    "step fails": 0.8,
    "step emits": 0.8,
    "slow step": 0.4,
    "step notices": 0.4,
    "step kills its host": 0.1,
    "slow activation": 0.3,
    "constructor raises": 0.3,
    "kill its host": 0.1,
    "cancel": 0.8,
}
"""Rates that extend or override the `actors` workload's rates."""

LONG_RATES: Final = {
    "step is restarted": 0.5,
    "host dies during a step": 0.4,
    "host dies after a stop": 1.0,
    "process dies": 0.6,
    "process seems dead": 0.6,
    "process freezes": 0.3,
    "process waits for resources": 0.8,
    "late creation": 0.5,
    "late exit": 0.5,
    "repeated operation": 0.5,
}
"""Rates added to `RATES` in schedules with long steps.

Long steps have checkpoints and may be detached.
"""

DRAIN_RATES: Final = {"node is drained": 1.0}
"""Rates added to `LONG_RATES` in some schedules with long steps."""

ORDERS: Final = {SIGNAL_RUN: 6, CANCEL_RUN: 2, END_RUN: 1, "retry_run": 6, "delete_run": 2}
"""The operator's actions on runs, with their weights."""

_PLANNED: Final = "scale", "new version", "new version", "dismiss"
_LOSES_STEPS: Final = (
    *("session ends", "kill its host", "step kills its host", "cancel"),
    *("host dies during a step", "host dies after a stop"),
)


class WorkflowSchedule(ActorSchedule):
    """A seed's `workflows` schedule. `note` is called with a line for each event."""

    island_type: type[WorkflowIsland] = WorkflowIsland
    _island: WorkflowIsland
    _ledger: WorkflowLedger

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        random = self._random
        if self._ledger.is_planned:
            self._settings = HostSettings(self._settings.attempts, 0, self._settings.cache_bytes)
        self._deployment |= {"methods": {MESSAGE: "", WORKFLOW: ""}, "workflows": [WORKFLOW]}
        self._deployment["keep_runs_s"] = random.choice((0.05, 86_400))
        # These are code versions, where 0 means none.
        self._misfit, self._migration = random.choice((0, 2)), random.choice((0, 2))
        self._first_patched = random.randint(2, 3)
        self._workflow_hosts: list[WorkflowHost] = []
        self._ray = SimulatedRay(self._island)
        self._long_steps = [0]  # see `Code`; each host has one of them
        if self._has_long_steps:
            self._long_steps = [random.randint(1, 99) for _ in range(random.randint(1, 2))]
            drive(supervise(self._ray))

    @property
    def _has_long_steps(self) -> bool:
        return self.seed % 4 >= 2

    def run(self) -> Summary:
        """See `ActorSchedule.run`."""
        try:
            return super().run()
        finally:
            for host in self._workflow_hosts:
                host.unwind()

    def _new_island(self, delay_ms: int, note: Callable[[str], None] | None) -> WorkflowIsland:
        rates, is_planned = self._draw_rates(actor_schedule.RATES | RATES), self.seed % 3 == 0
        if self._has_long_steps:
            rates |= self._draw_rates(LONG_RATES)
        if self.seed % 16 == 14:
            rates |= self._draw_rates(DRAIN_RATES)
        if is_planned:
            rates |= dict.fromkeys(_LOSES_STEPS, 0)
        self._choose_keys()
        ledger = WorkflowLedger(self._random, self._keys, rates, is_planned)
        return self.island_type(self._random, ledger, delay_ms, self._publish, note)

    def _choose_keys(self) -> None:
        del self._keys[self._random.randint(1, 2) :]  # so that the few jobs collide

    def _code_of(self, version: int) -> Code:
        return Code(
            order="".join(self._random.sample("xyz", 3)),
            fits=version != self._misfit,
            is_patched=version >= self._first_patched,
            migrates=version == self._migration,
            long_steps=self._long_steps[len(self._hosts) % len(self._long_steps)],
        )

    def _earlier_code(self, version: int, current: Code) -> Code:
        """Return an earlier version's code. Only its shape matters unless a run is pinned."""
        return current

    def _new_host(self, id: str, version: int) -> WorkflowHost:
        code = self._code_of(version)
        host = WorkflowHost(
            self._island,
            id,
            version,
            self._settings,
            self._batch_bytes,
            lambda wanted: code if wanted == version else self._earlier_code(wanted, code),
            self._ray,
        )
        self._workflow_hosts.append(host)
        return host

    def _plan(self) -> None:
        random, clock = self._random, self._clock
        self._deploy(0, random.choice((1, 1, 2)))
        caller = WorkflowCaller(self._island, "p", self._hosts)
        self._callers, ways = [caller], random.sample(WAYS, 2)
        for latest_ms in (100, 300, FAULTS_MS)[: random.choice((1, 1, 2, 3))]:
            way, key = random.choice(ways), random.choice(self._keys)
            caller.after(random.randrange(latest_ms), caller.start, way, key)
        for kind in random.choices([CALL, QUERY, MESSAGE, DELETE], k=random.randint(0, 3)):
            caller.after(self._busy_time(), caller.make, kind, random.choice(self._keys))
        for order in random.choices(list(ORDERS), list(ORDERS.values()), k=random.randint(0, 6)):
            clock.at(self._busy_time(), self._order_random_run, order)
        faults = _PLANNED if self._ledger.is_planned else (*FAULTS, "kill", "new version")
        for fault in random.choices([*faults, "snapshot"], k=random.choice((1, 1, 2, 3))):
            clock.at(self._busy_time(), self._inject, fault)

    def _busy_time(self) -> int:
        return int(self._random.triangular(0, FAULTS_MS, 100))

    def _order_random_run(self, order: str) -> None:
        if runs := self._island.runs():
            self._issue_order(order, self._random.choice(runs))

    def _issue_order(self, order: str, run: RunRecord) -> None:
        with suppress(WrongRunState, TooManyMessages, UnknownRun):
            if order == "retry_run":
                self._island.change(Store.retry_run, run.key, run.id)
            elif order == "delete_run":
                self._island.change(Store.delete_run, run.key, run.id)
            else:
                self._island.notify(run, order)
            self._ledger.counts[order] += 1

    # -- the end ------------------------------------------------------------------------------

    def _unfinished(self) -> str | None:
        runs = [run for run in self._island.runs() if run.state == FAILED or run.state not in ENDED]
        for run in runs:
            self._unblock_run(run)
        if runs:
            return f"a run does not end: {runs[-1]}"
        if any(host.alive and host.has_runs for host in self._workflow_hosts):
            return "a host keeps a part of a run that has ended"
        if self._ray.has_processes or (self._ray.created and self._island.ask(Store.attempts, [])):
            return "a process of a detached step is left, or its record"
        return super()._unfinished()

    def _unblock_run(self, run: RunRecord) -> None:
        """Unblock a run. A run that was paused by new code must resume without a retry."""
        island = self._island
        if run.state in (FAILED, PAUSED):
            if island.ask(Store.deployment, ["class"])["version"] == self._misfit:
                self._inject("new version")
            elif run.state == FAILED or run.note not in self._ledger.misfits:
                self._issue_order("retry_run", run)
        elif "signal" in run.note and not island.has_orders(run):
            self._issue_order(SIGNAL_RUN, run)

    def _check_end(self) -> None:
        super()._check_end()
        island = self._island
        island.check_keys()
        for run in island.runs():
            island.check_signals(run)
            self._issue_order("delete_run", run)
        summary = island.ask(Store.summary)
        size = summary["bytes"] + ITEM_BYTES * summary["dead"]
        for key in self._keys:
            (fields,) = island.ask(Store.fetch, [("state", key)])
            if fields is not None:
                actor = LoadedActor(*fields)
                size += ITEM_BYTES + len(key) + len(actor.state) + len(actor.timers)
        if summary["size"] != size:
            raise Violation(
                LEFT, f"without runs, the store has {summary['size']} bytes, not {size}"
            )
