"""A scripted world repeats every schedule of a simulated island, from its commands."""

import pytest

from paxos_ray.core import request_handlers
from tests.core.harness import plant
from tests.simulator.scenario import play
from tests.simulator.scenario.commands import Script
from tests.simulator.scenario_writer import ScenarioWriter
from tests.simulator.schedules.schedule import Schedule


def writer_of(schedule: Schedule) -> ScenarioWriter:
    assert isinstance(schedule.world, ScenarioWriter)
    return schedule.world


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_script_repeats_a_schedule(seed: int) -> None:
    schedule = Schedule(seed, kind=ScenarioWriter)
    assert schedule.run().failure is None
    writer, script = writer_of(schedule), Script()
    assert len(writer.commands) > 500
    for line in writer.commands:
        script.do(line)
    world = script.world
    assert world.global_log.chain == schedule.global_log.chain
    assert list(world.incarnations) == list(writer.incarnations)
    for key, citizen in writer.incarnations.items():
        assert world.incarnations[key].legislator.inspect() == citizen.legislator.inspect()
        assert list(world.incarnations[key].legislator.log) == list(citizen.legislator.log)


def test_a_script_violates_what_its_schedule_violates(monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch, request_handlers, "_answer", "request.ballot < state.promised", "False")
    seen = 0
    for seed in range(1, 40):
        schedule = Schedule(seed, kind=ScenarioWriter)
        summary = schedule.run()
        if summary.failure is not None and summary.failure != "progress":
            seen += 1
            violation = play(writer_of(schedule).commands, lenient=False).violation
            assert violation is not None
            assert (violation.name, violation.detail) == (summary.failure, summary.detail)
        if seen == 2:
            return
    raise AssertionError("no schedule found the bug")
