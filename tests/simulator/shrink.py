"""Shrinks a failing schedule to a scenario with a few commands.

The shrinker first tries disabling each kind of fault. It then converts the schedule to commands and
removes any command that is not needed to reproduce the failure. This is ddmin (Zeller and
Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from paxos_ray.core.legislator import Legislator
from tests.simulator.scenario import compose, failure_of, run_until
from tests.simulator.scenario.commands import Script
from tests.simulator.scenario.scripted_world import UnknownReference
from tests.simulator.scenario_writer import ScenarioWriter
from tests.simulator.schedules.liveness import LivenessChecker, patience_ms
from tests.simulator.schedules.plan import RATES, SchedulePlan
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.seeds import Workload, schedule_of
from tests.simulator.world.base import MakeLegislator
from tests.simulator.world.network import NetworkConditions

FAULTS: dict[str, dict[str, Any]] = {
    **{name: {name: 0.0} for name in (*RATES, "blind", "hand_over")},
    **{
        name: {name: 0.0}
        for name in (
            *("lose_request", "lose_reply", "double", "slow", "refuse", "dies", "dies_late"),
            "slow_carrier",
        )
    },
    "impatient carriers": {"patience": 1.0},
    "clock skew": {"skew_ms": 0},
    "late alarms": {"late_ms": 0},
    "bursts": {"burst": 1},
}
"""The faults that can be disabled, most important first.

Each maps to the plan or network-condition values that turn it off.
"""

PATIENCE = 3_000
"""The maximum number of attempts."""


@dataclass(frozen=True, slots=True)
class Shrunk:
    """A shrunken failure.

    Attributes:
        without: The faults that are not needed, including any that the schedule never had.
        steps_before: The number of commands in the full schedule.
        steps: The number of commands in the scenario.
        scenario: The scenario text, or None if commands alone do not reproduce the failure. For
            example, clients may have received wrong results, or the coordinator may have failed to
            request a change of government.
    """

    seed: int
    failure: str
    without: tuple[str, ...]
    steps_before: int
    steps: int
    scenario: str | None

    @property
    def needed(self) -> tuple[str, ...]:
        """The faults required to reproduce the failure."""
        return _needed(self.without)


class NotFailing(ValueError):
    """The seed's schedule does not fail."""


def shrink(
    seed: int,
    make: MakeLegislator = Legislator,
    patience: int = PATIENCE,
    progress: Callable[[int], None] | None = None,
    workload: Workload = Workload.SEED,
) -> Shrunk:
    """Shrink a seed's failing schedule.

    Args:
        seed: The failing seed.
        make: Replaces the Legislator constructor.
        patience: The maximum number of attempts. Defaults to 3,000.
        progress: Called with the number of each attempt.
        workload: What the clients do. By default, the seed decides.

    Raises:
        NotFailing: The schedule does not fail.
    """
    make_schedule = partial(schedule_of, seed, make, workload=workload)
    schedule = make_schedule()
    failure = schedule.run().failure
    if failure is None:
        raise NotFailing(f"the schedule of seed {seed} does not fail")
    budget = AttemptBudget(patience, progress)
    plan, without = _with_fewer_faults(make_schedule, schedule.plan, failure, budget)
    schedule = make_schedule(plan=plan, kind=ScenarioWriter)
    schedule.run()
    world = schedule.world
    if not isinstance(world, ScenarioWriter):  # a schedule with disks has a world of its own
        return Shrunk(seed, failure, without, 0, 0, None)
    commands, epilogue = world.commands, []
    needed: Needed = partial(_violating, failure, make)
    if failure == LivenessChecker.name:
        # The events after the last fault are not the cause.
        commands = commands[: _commands_until(commands, schedule.healed_ms)]
        needed = partial(_blocking, make)
        epilogue = [f"run {patience_ms(plan.settings)}", "show"]
    reduction = Reduction(commands, needed, budget)
    if not reduction.attempt(commands):
        return Shrunk(seed, failure, without, len(world.commands), len(commands), None)
    reduction.run()
    left = _effective_commands(reduction.left, make)
    why = (
        f"Found by the swarm, seed {seed}, and shrunk: {failure}.\n"
        f"Faults that are needed: {', '.join(_needed(without)) or 'none'}."
    )
    text = compose(why, [*left, *epilogue], make)
    return Shrunk(seed, failure, without, len(world.commands), len(left), text)


class AttemptBudget:
    """Counts attempts. Truthy until the limit is reached."""

    def __init__(self, limit: int, progress: Callable[[int], None] | None) -> None:
        self._done = 0
        self._limit = limit
        self._progress = progress

    def __bool__(self) -> bool:
        return self._done < self._limit

    def count(self) -> None:
        """Count an attempt."""
        self._done += 1
        if self._progress:
            self._progress(self._done)


# -- fewer faults ----------------------------------------------------------------------------


def _with_fewer_faults(
    make_schedule: Callable[..., Schedule], plan: SchedulePlan, failure: str, budget: AttemptBudget
) -> tuple[SchedulePlan, tuple[str, ...]]:
    """Return a plan that fails the same way with fewer faults, and the faults removed."""
    without: list[str] = []
    for name, without_fault in FAULTS.items():
        if not budget:
            break
        if without_fault.keys() <= set(NetworkConditions.__slots__):
            candidate = replace(plan, conditions=replace(plan.conditions, **without_fault))
        else:
            candidate = replace(plan, **without_fault)
        if candidate != plan:
            budget.count()
            if make_schedule(plan=candidate).run().failure != failure:
                continue
        plan = candidate
        without.append(name)
    return plan, tuple(without)


def _needed(without: Sequence[str]) -> tuple[str, ...]:
    return tuple(name for name in FAULTS if name not in without)


# -- fewer commands --------------------------------------------------------------------------

type Needed = Callable[[Sequence[str]], int | None]
"""Returns the length of the command prefix that reproduces the failure, or None."""


class Reduction:
    """Minimizes a list of commands. `left` is the shortest known reproduction."""

    def __init__(self, commands: list[str], needed: Needed, budget: AttemptBudget) -> None:
        self.left = commands
        self._needed = needed
        self._budget = budget

    def attempt(self, commands: Iterable[str]) -> bool:
        """Keep only these commands, if they fail in the same way. Returns whether they do."""
        if not self._budget:
            return False
        self._budget.count()
        fewer = [*commands]
        end = self._needed(fewer)
        if end is not None:
            self.left = fewer[:end]
        return end is not None

    def run(self) -> None:
        """Remove commands until all that remain are needed. The first holds the settings."""
        self.attempt(map(_with_all_replies, self.left))
        # Try removing all commands of one kind, then of one kind for one citizen. If a citizen's
        # join command is removed, the other commands that refer to it are skipped.
        for length in (1, 2):
            for kind in dict.fromkeys(tuple(line.split()[:length]) for line in self.left[1:]):
                self.attempt(
                    [command for command in self.left if tuple(command.split()[:length]) != kind]
                )
        size = max(1, len(self.left) // 2)
        while self._budget:
            before = len(self.left)
            self._leave_out(size)
            if len(self.left) == before and size == 1:
                break
            if len(self.left) == before or size > len(self.left):
                size = max(1, size // 2)

    def _leave_out(self, size: int) -> None:
        """Try removing each chunk of `size` commands, working backward from the end."""
        at = len(self.left)
        while at > 1 and self._budget:
            at = max(1, min(at, len(self.left)) - size)
            self.attempt(self.left[:at] + self.left[at + size :])


def _with_all_replies(line: str) -> str:
    return " ".join(line.split()[:2]) if line.startswith("answer ") else line


def _violating(failure: str, make: MakeLegislator, commands: Sequence[str]) -> int | None:
    """Implement `Needed` for a violation of the invariant named `failure`."""
    script = Script(None, True, make)
    for number, line in enumerate(commands, 1):
        violation = failure_of(script, line)
        if violation is not None:
            return number if violation.name == failure else None
    return None


def _blocking(make: MakeLegislator, commands: Sequence[str]) -> int | None:
    """Implement `Needed` for a liveness failure.

    All commands are needed if they leave a majority of the parliament alive, yet no entry is
    committed no matter how long the island then runs without faults.
    """
    script = Script(None, True, make)
    if any(failure_of(script, line) for line in commands):
        return None
    world = script.world
    living = {citizen.id: citizen.cookie for citizen in world.living()}
    known = [g for citizen in world.living() if (g := citizen.legislator.government) is not None]
    government = max(known, key=lambda government: government.number, default=None)
    if government is None:
        return None
    if (
        sum(government.lists(id, living.get(id)) for id in government.parliament)
        < government.quorum
    ):
        return None
    acknowledged = world.global_log.acknowledged
    run_until.run(world, patience_ms(world.settings))
    for citizen in [citizen for citizen in world.living() if citizen.leads]:
        world.enqueue(citizen, b"proof")
    run_until.run(world, 2 * world.settings.timeout)
    return len(commands) if world.global_log.acknowledged == acknowledged else None


def _effective_commands(commands: Sequence[str], make: MakeLegislator) -> list[str]:
    """Filter out commands that are skipped because they refer to something nonexistent."""
    script, done = Script(None, False, make), []
    for line in commands:
        try:
            failure_of(script, line)
        except UnknownReference:
            continue
        done.append(line)
    return done


def _commands_until(commands: Sequence[str], ms: int) -> int:
    """Return the number of commands up to time `ms`."""
    for number, line in enumerate(commands):
        if line.startswith("at ") and int(line.removeprefix("at ")) > ms:
            return number
    return len(commands)
