"""Schedules are reproducible, some of them run here, and failures are reported."""

import subprocess
import sys
from dataclasses import replace
from typing import Any

import pytest

from tests.simulator.schedules.plan import draw
from tests.simulator.schedules.schedule import Schedule, Summary
from tests.simulator.seeds import run_schedule
from tests.simulator.swarm import Tally, run_schedules

SAME = range(5)
SMALL = range(60)


def test_the_same_seed_is_the_same_run() -> None:
    for seed in SAME:
        assert run_schedule(seed) == run_schedule(seed)


def test_other_seeds_are_other_runs() -> None:
    assert len({run_schedule(seed).digest for seed in SAME}) == len(SAME)
    assert draw(1) != draw(2)


def test_some_schedules_are_as_patient_as_an_island_on_ray() -> None:
    """A timeout of few pings hides some faults: of candidates that wait for silent citizens, and of
    relays that wait for replies longer than the timeout."""
    plans = [draw(seed) for seed in range(1000)]
    patient = [plan for plan in plans if plan.settings.timeout >= 10 * plan.settings.ping]
    assert len(patient) > 30
    limits = {plan.conditions.limit_ms / plan.settings.timeout for plan in patient}
    assert limits == {0.5, 0.8, 1.0, 2.0}


@pytest.mark.slow
@pytest.mark.parametrize("hash_seed", ["0", "12345"])
def test_a_run_does_not_depend_on_the_process(hash_seed: str) -> None:
    code = (
        "from tests.simulator.seeds import run_schedule\n"
        f"print([run_schedule(seed).digest for seed in range({len(SAME)})])"
    )
    output = subprocess.run(
        [sys.executable, "-c", code],
        env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": ":".join(sys.path)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert output.stdout.strip() == str([run_schedule(seed).digest for seed in SAME])


@pytest.mark.slow
def test_a_small_swarm_holds_and_does_all_it_should() -> None:
    tally = Tally()
    for summary in run_schedules(SMALL):
        assert summary.failure is None, f"seed {summary.seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    assert tally.acknowledged > 20 * len(SMALL)
    assert tally.confirmed > 10 * len(SMALL)
    kinds = ("arrive", "acclimate", "promote", "replace", "contract", "depart", "exchange")
    assert all(tally.changes[kind] > 10 for kind in (*kinds, "election"))
    deeds = ("crash", "cut", "emigrate", "newcomer", "spurious", "lose coordinator", "ambush")
    more = ("ambush by crash", "pause", "go on", "storm")
    assert all(tally.deeds[kind] > 10 for kind in (*deeds, *more))


def test_a_citizen_that_loads_for_long_catches_up_with_two_entries_a_pulse() -> None:
    """New citizens once delayed trimming, were removed after the timeout, and were added again,
    forever."""
    plan = draw(5355304)
    slow = replace(plan, load_ms=12 * plan.settings.timeout)
    assert Schedule(5355304, plan=slow).run().failure is None


def test_a_citizen_that_catches_up_slowly_has_time_to_load() -> None:
    """New citizens once had a limit of six timeouts for that, and were added again, forever."""
    assert run_schedule(11044835).failure is None


def test_a_late_report_may_change_the_government_once_more() -> None:
    """An old report was on its way to the leader when the island seemed to be at rest."""
    assert run_schedule(7024912).failure is None


def test_an_error_in_the_core_fails_the_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    from paxos_ray.core.legislator import Legislator

    def broken(self: Any, now: int) -> Any:
        raise AssertionError("planted")

    monkeypatch.setattr(Legislator, "confirm", broken)
    summary = run_schedule(0)
    assert summary.failure == "AssertionError in the core or the simulation"
    assert "planted" in summary.detail


def test_a_trace_has_one_line_for_each_event() -> None:
    lines: list[str] = []
    summary = run_schedule(0, note=lines.append)
    assert summary == run_schedule(0)
    assert len(lines) > summary.inputs / 2
    assert not any("\n" in line for line in lines)
    output = "\n".join(lines)
    for word in ("Synchronize", "Write", "Received", "sends", "reports", "nemesis"):
        assert word in output


@pytest.mark.slow
def test_the_number_of_processes_does_not_change_the_results(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("tests.simulator.swarm.QUEUED_PER_PROCESS", 2)  # so that some wait
    alone: list[Summary] = list(run_schedules(range(8)))
    assert list(run_schedules(range(8), jobs=2)) == alone
