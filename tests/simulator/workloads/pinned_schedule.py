"""The `pinned` workload: `workflows` with many releases and pinned runs.

A release may roll back to earlier code, migrate state, or be incompatible with every other
release's journals. The operator moves and pins runs. A pinned run must never pause, and must not
switch code unless asked to.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.answers import hosts_in
from paxos_ray.machines.actors.schema.rows import parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    FAILED,
    FINAL,
    PAUSED,
    RUNNING,
    RunRecord,
    RunVersion,
    VersionUse,
)
from paxos_ray.machines.errors import UnknownObject, WrongRunState
from tests.simulator.workloads.actor_schedule import FAULTS_MS
from tests.simulator.workloads.workflow_ledger import KEPT, is_misfit
from tests.simulator.workloads.workflow_methods import Code
from tests.simulator.workloads.workflow_processes import WAYS, WorkflowCaller
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule
from tests.simulator.world.monitor import Violation

_CHECK_INTERVAL_MS: Final = 50
_MOVE_INTERVAL_MS: Final = 70


class PinnedSchedule(WorkflowSchedule):
    """A seed's `pinned` schedule. `note` is called with a line for each event."""

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        self._misfit = 0
        self._releases: dict[int, Code] = {}
        self._next_shape: int | None = None

    def _code_of(self, version: int) -> Code:
        random = self._random
        while version not in self._releases:
            self._releases[len(self._releases) + 1] = Code(
                order="".join(random.sample("xyz", 3)),
                fits=True,
                is_patched=False,
                migrates=random.random() < 0.5,
                long_steps=random.choice(self._long_steps),
                shape=self._next_shape or random.randint(1, 3),
                is_pinned=random.random() < 0.7,
            )
        return self._releases[version]

    def _earlier_code(self, version: int, current: Code) -> Code:
        return self._code_of(version)

    def _plan(self) -> None:
        super()._plan()
        random, clock = self._random, self._clock
        (caller,) = self._callers
        assert isinstance(caller, WorkflowCaller)
        for key in self._keys:
            caller.after(random.randrange(FAULTS_MS), caller.start, random.choice(WAYS), key)
        for _ in range(random.randint(1, 3)):
            clock.at(self._busy_time(), self._inject, "new version")
        for _ in range(random.randint(0, 4)):
            clock.at(random.randrange(100, FAULTS_MS), self._choose_code, random.random() < 0.2)
        if random.random() < 0.5:
            for time_ms in range(0, 2 * FAULTS_MS, _MOVE_INTERVAL_MS):
                clock.at(time_ms, self._move_busy_runs)
        self._check_versions()

    def _move_busy_runs(self) -> None:
        """Move running runs, since random timing rarely hits a step on earlier code."""
        busy = [(run.key, run.id) for run in self._island.runs() if run.state == RUNNING]
        self._island.change(Store.move_runs, busy)

    def _choose_code(self, pins: bool) -> None:
        for run in self._island.runs():
            if pins:
                self._pin(run)
            else:
                self._island.change(Store.move_runs, [(run.key, run.id)])

    def _pin(self, run: RunRecord) -> None:
        with suppress(WrongRunState):
            self._island.change(Store.pin_run, run.key, run.id)
            self._ledger.counts[f"{run.state} run is pinned"] += 1

    def _versions(self) -> list[tuple[RunRecord, RunVersion]]:
        names = [(run.key, run.id) for run in self._island.runs()]
        found = filter(None, self._island.ask(Store.run_versions, names))
        return [
            (parser_of(RunRecord)(run), parser_of(RunVersion)(version)) for run, version in found
        ]

    def _check_versions(self) -> None:
        """Check that the store keeps exactly the deployments that runs and hosts need."""
        island = self._island
        needs = Counter(
            (row.version, run.state == FAILED)
            for run, row in self._versions()
            if run.state in BEGUN or (row.is_pinned and run.state not in FINAL)
        )
        uses = {each: VersionUse(needs[each, False], needs[each, True]) for each, _ in needs}
        summary = island.ask(Store.summary)
        if summary.get("versions", {}) != {each: plain_row(use) for each, use in uses.items()}:
            raise Violation(KEPT, f"the store counts {summary.get('versions')}, not {uses}")
        needed = {*uses, summary["version"], *(host.version for host in hosts_in(summary))}
        kept = set()
        for version in range(1, max(needed) + 1):
            with suppress(UnknownObject):
                kept.add(cast(int, island.ask(Store.deployment_of, version)["version"]))
        is_deploying = len(island.ask(Store.deployments, [])) > 1
        if needed - kept or len(kept - needed) > is_deploying:
            raise Violation(KEPT, f"the store has {sorted(kept)}, and needs {sorted(needed)}")
        self._ledger.counts["earlier code is kept"] += len(kept) > 1 + is_deploying
        self._clock.after(_CHECK_INTERVAL_MS, self._check_versions)

    def _unblock_run(self, run: RunRecord) -> None:
        """Unblock a run.

        A paused run must resume once it is pinned. A failed run may need its own code redeployed.
        """
        island = self._island
        ((_, fields),) = filter(None, island.ask(Store.run_versions, [(run.key, run.id)]))
        row = parser_of(RunVersion)(fields)
        if run.state == PAUSED:
            if not row.is_pinned:
                self._pin(run)
            elif not is_misfit(run.note):
                self._issue_order("retry_run", run)
        elif run.state == FAILED and row.version:
            summary = island.ask(Store.summary)
            shape = self._code_of(row.version).shape
            is_hopeless = row.misfit or not row.is_pinned
            if is_hopeless and self._code_of(summary["version"]).shape != shape:
                self._next_shape = shape
                self._inject("new version")
            elif summary["settled"]:
                self._issue_order("retry_run", run)
        else:
            super()._unblock_run(run)
