"""The `limits` workload: `workflows` with more runs, which compete for limits.

No limit may be exceeded. After the faults, every run must finish and no permits may remain.
"""

from collections.abc import Callable
from typing import Final

from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.limit_rows import Bounds, LimitDetails, LimitUse
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import PAUSED, RUNNING, WAITING
from paxos_ray.machines.context import Event
from tests.simulator.workloads.actor_ledger import keys_in_few_slots
from tests.simulator.workloads.actor_schedule import FAULTS_MS
from tests.simulator.workloads.limit_ledger import MAX_RUNS
from tests.simulator.workloads.step_processes import StepActor
from tests.simulator.workloads.workflow_processes import WAYS, WorkflowCaller
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule
from tests.simulator.world.monitor import Violation

_MINUTE_MS: Final = 400  # real minutes would only make the schedules long
_CHECK_INTERVAL_MS: Final = 20
_RATES: Final = {"late read": 0.12, "late write": 0.08}
_KEYS: Final = [key for keys in keys_in_few_slots(3, 2) for key in keys]


class LimitSchedule(WorkflowSchedule):
    """A seed's `limits` schedule. `note` is called with a line for each event."""

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        self._max_runs = 0  # the highest so far
        self._is_freeing = False
        super().__init__(seed, note)
        self._ledger.limits.is_known = lambda process: (
            not isinstance(process, StepActor) or self._ray.has(process)
        )

    def _draw_rates(self, highest: dict[str, float]) -> dict[str, float]:
        """Pick rates that make offers and admissions often overtake read and commit responses."""
        return super()._draw_rates(highest | _RATES)

    def _choose_keys(self) -> None:
        self._keys[:] = self._random.sample(_KEYS, self._random.randint(2, 4))

    def _plan(self) -> None:
        super()._plan()
        random = self._random
        (caller,) = self._callers
        assert isinstance(caller, WorkflowCaller)
        for key in self._keys[1:]:
            caller.after(random.randrange(200), caller.start, random.choice(WAYS), key)
        if random.random() < 0.5:
            self._set_max_runs(random.randint(1, 2))
            self._check_runs()
        for name in "ab"[: random.randint(1, 2)]:
            at_once, per_minute = random.choice(((1, 0), (2, 0), (0, 1), (0, 2), (1, 2), (2, 3)))
            self._set_limit(name, Bounds(at_once, per_minute, _MINUTE_MS))
        if not self._ledger.is_planned and random.random() < 0.5:
            self._clock.at(self._busy_time(), self._inject, "give up")
        if random.random() < 0.4:
            self._clock.at(random.randrange(FAULTS_MS), self._change_limits)

    def _change_limits(self) -> None:
        self._ledger.counts["changed limit"] += 1
        change = self._random.choice((-1, 1))
        if self._max_runs:
            self._set_max_runs(max(self._max_runs + change, 1))
        *old, _ = self._ledger.limits.highest["a"]
        at_once, per_minute = (each and max(each + change, 1) for each in old)
        self._set_limit("a", Bounds(at_once, per_minute, _MINUTE_MS))

    def _set_max_runs(self, most: int) -> None:
        self._max_runs = max(self._max_runs, most)
        self._island.change(Store.set_bounds, most, {}, False)

    def _set_limit(self, name: str, bounds: Bounds) -> None:
        highest = self._ledger.limits.highest
        highest[name] = max(highest.get(name, bounds), bounds)
        self._island.change(Store.set_bounds, None, {name: tuple(bounds)}, False)

    def _check_runs(self) -> None:
        summary = self._island.ask(Store.summary)
        begun = sum(summary["runs"].get(state, 0) for state in (RUNNING, WAITING, PAUSED))
        if begun > self._max_runs:
            raise Violation(MAX_RUNS, f"max_runs is {self._max_runs}, but {begun} have begun")
        use = LimitUse(*fields_of(summary["max_runs"]))
        self._ledger.counts["run waits for max_runs"] += use.waiting > 0
        self._clock.after(_CHECK_INTERVAL_MS if begun else 5 * _CHECK_INTERVAL_MS, self._check_runs)

    def _publish(self, event: Event) -> None:
        super()._publish(event)
        if event.key is None and not self._is_freeing:
            self._is_freeing = True
            self._clock.after(self._random.choice((5, 50, 300)), self._free_permits)

    def _free_permits(self) -> None:
        """Act as the supervisor: kill the departed hosts, and only then tell the store."""
        self._is_freeing = False
        for id in self._island.ask(Store.summary).get("departed", ()):
            self._ledger.counts["host departs with permits"] += 1
            self._hosts[id].kill()
            self._island.change(Store.free_permits, id)

    def _unfinished(self) -> str | None:
        if (unfinished := super()._unfinished()) is not None:
            return unfinished
        summary = self._island.ask(Store.summary)
        for name, fields in summary["limits"].items():
            use = parser_of(LimitUse)(fields)
            details = parser_of(LimitDetails)(summary["limit_details"][name])
            if use.running or use.waiting or details.in_period:
                return f"the limit {name} is not free: {use}"
        return None
