"""A schedule can be repeated by commands, and a failure is reduced to few of them."""

from dataclasses import fields
from typing import Any

import pytest

from paxos_ray.core import election
from paxos_ray.core.follower import Follower
from paxos_ray.core.leader import Leader
from paxos_ray.core.legislator import Legislator
from tests.mutants.writing import acknowledged_when_queued
from tests.simulator.scenario import parse, perform
from tests.simulator.scenario.commands import Script
from tests.simulator.scenario_writer import ScenarioWriter
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.seeds import Workload, run_schedule, schedule_of
from tests.simulator.shrink import FAULTS, NotFailing, shrink
from tests.simulator.world.network import NetworkConditions


def state_of(legislator: Legislator) -> tuple[Any, ...]:
    """The state of a citizen, without the bodies of entries."""
    register = legislator.register
    return (
        legislator.inspect()._replace(register=None),
        register and (register.ballot, [entry[:3] for entry in register.entries]),
        [entry[:3] for entry in legislator.log],
    )


def smallest(failure: str) -> int:
    """Of the first schedules that fail in this way, the one with the fewest inputs."""
    failing = [summary for summary in map(run_schedule, range(15)) if summary.failure == failure]
    return min(failing, key=lambda summary: summary.inputs).seed


def test_every_rate_of_a_fault_is_tried_without() -> None:
    rates = {
        field.name
        for kind in (SchedulePlan, NetworkConditions)
        for field in fields(kind)
        if field.type is float
    }
    calmed = {name for changed in FAULTS.values() for name in changed}
    assert rates - calmed == {"reads_at_oldest"}, "that is no fault"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_commands_of_a_schedule_repeat_it(seed: int) -> None:
    schedule = schedule_of(seed, kind=ScenarioWriter)
    assert schedule.run() == run_schedule(seed)
    world = schedule.world
    assert isinstance(world, ScenarioWriter)
    script = Script()
    for command in world.commands:
        script.do(command)
    assert script.world.global_log.chain == schedule.global_log.chain
    for name, citizen in world.incarnations.items():
        repeated = script.world.incarnations[name].legislator
        assert state_of(repeated) == state_of(citizen.legislator)


def test_a_schedule_that_does_not_fail_is_rejected() -> None:
    with pytest.raises(NotFailing, match="does not fail"):
        shrink(0)


def test_a_violation_shrinks_to_its_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    enqueue = Leader.enqueue

    def twice(self: Any, body: Any) -> Any:
        enqueue(self, body)
        return enqueue(self, body)

    monkeypatch.setattr(Leader, "enqueue", twice)
    shrunk = shrink(smallest("nothing twice"), patience=300)
    assert shrunk.failure == "nothing twice"
    assert shrunk.steps < 10
    assert shrunk.scenario is not None
    performance = perform(parse(shrunk.scenario))
    assert performance.violation is not None
    assert performance.violation.name == "nothing twice"
    # This includes faults that the schedule never had.
    assert "crash" in shrunk.without
    assert "Faults that are needed: none." in shrunk.scenario


@pytest.mark.slow
def test_a_blocked_island_shrinks_to_its_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Follower, "may_stand", lambda self: False)
    shrunk = shrink(smallest("progress after healing"), patience=80)
    assert shrunk.steps < shrunk.steps_before / 4
    assert shrunk.scenario is not None
    assert "crash" in shrunk.scenario
    assert perform(parse(shrunk.scenario)).violation is None


@pytest.mark.slow
def test_an_error_within_the_core_is_a_failure_too(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: Any, ballot: Any) -> Any:
        raise AssertionError("planted")

    monkeypatch.setattr(election.Proposer, "_elect", broken)
    shrunk = shrink(smallest("AssertionError in the core or the simulation"), patience=80)
    assert shrunk.scenario is not None
    assert "planted" in shrunk.scenario


def test_a_failure_with_disks_has_no_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    acknowledged_when_queued.plant(monkeypatch)
    shrunk = shrink(0, patience=1, workload=Workload.RESTARTS)
    assert shrunk.failure and shrunk.scenario is None
