"""The core under hypothesis: a failure shrinks to a readable scenario, which can be kept.

`pytest tests/core/test_state_machine.py --hypothesis-profile=deep` searches for longer, with new
examples each time.
"""

from contextlib import suppress

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis.stateful import run_state_machine_as_test

from paxos_ray.core.errors import InvalidGovernment
from tests.core.state_machine import IslandMachine
from tests.mutants.catalogue import MUTANTS
from tests.mutants.mutant import INVALID, bounded
from tests.simulator.scenario import ScenarioError, parse, perform
from tests.simulator.world.monitor import Violation

pytestmark = pytest.mark.slow

EXAMPLES = 120
# The examples depend on which modules are imported. Usually a tenth of this number is enough.
EXAMPLES_FOR_A_BUG = 600
STEPS = 50


@seed(1)
class SeededMachine(IslandMachine):
    """The same examples in every run of all tests."""


def search_settings(*phases: Phase, steps: int = STEPS, examples: int = EXAMPLES) -> settings:
    return settings(
        max_examples=examples,
        phases=phases,
        stateful_step_count=steps,
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
        report_multiple_bugs=False,
    )


def scenario_in(error: BaseException):
    (text,) = [note for note in error.__notes__ if note.startswith("Found by hypothesis")]
    return parse(f"{text}\n")


def test_the_core_under_hypothesis(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--hypothesis-profile") == "deep":
        run_state_machine_as_test(IslandMachine, settings=settings.get_profile("deep"))
    else:
        run_state_machine_as_test(
            SeededMachine, settings=search_settings(Phase.generate, Phase.shrink)
        )


@pytest.mark.parametrize(
    "name",
    [
        "promise_not_checked",
        "lost_answer_taken_for_an_answer",
        "half_a_parliament_elects",
        "change_told_when_committed",
        "shrinks_below_the_floor",
        "minimum_of_the_leader_only",
        "stamped_by_the_clock",
        "acknowledged_when_queued",
        "settled_twice",
    ],
)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SeededMachine, "plant", MUTANTS[name].plant)
    with bounded(), pytest.raises((Violation, InvalidGovernment)) as raised:
        run_state_machine_as_test(
            SeededMachine, settings=search_settings(Phase.generate, examples=EXAMPLES_FOR_A_BUG)
        )
    error = raised.value
    if (error.name if isinstance(error, Violation) else INVALID) not in MUTANTS[name].checkers:
        # Other examples can show another effect of the bug first. Then it must be the cause.
        with suppress(ScenarioError):  # without the bug, some of its pulses may never be sent
            assert perform(scenario_in(error)).violation is None


@pytest.mark.parametrize(
    ("name", "most"),
    [("acknowledged_when_queued", 8), ("nobody_stands", 30)],
)
def test_a_failure_shrinks_to_a_scenario(
    name: str, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SeededMachine, "plant", MUTANTS[name].plant)
    # By default, hypothesis goes on for three times as long, and removes little more.
    monkeypatch.setattr("hypothesis.internal.conjecture.engine.MAX_SHRINKS", 60)
    with bounded(), pytest.raises(Violation) as raised:
        run_state_machine_as_test(
            SeededMachine,
            settings=search_settings(
                Phase.generate, Phase.shrink, steps=20, examples=EXAMPLES_FOR_A_BUG
            ),
        )
    scenario = scenario_in(raised.value)
    assert len(scenario.paragraphs[-1].lines) <= most
    assert perform(scenario).violation is None  # without the bug
    MUTANTS[name].plant(monkeypatch)
    violation = perform(scenario).violation
    if raised.value.name == "progress after healing":  # a scenario does not check for progress
        assert violation is None
    else:
        assert violation is not None
        assert violation.name == raised.value.name
