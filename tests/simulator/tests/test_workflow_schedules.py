"""Workflows keep their promises under the faults of many seeds."""

import subprocess
import sys

import pytest

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally
from tests.simulator.workloads.actor_schedule import FAULTS
from tests.simulator.workloads.workflow_processes import WAYS
from tests.simulator.workloads.workflow_schedule import (
    DRAIN_RATES,
    LONG_RATES,
    ORDERS,
    RATES,
    WorkflowSchedule,
)


def tally_of(seeds: range) -> Tally:
    """The sums of these schedules, none of which may fail."""
    tally = Tally()
    for seed in seeds:
        summary = run_schedule(seed, workload=Workload.WORKFLOWS)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    return tally


def test_a_few_schedules_hold() -> None:
    assert tally_of(range(30)).deeds["run completed"] > 20


@pytest.mark.slow
def test_many_schedules_hold_and_have_all_faults() -> None:
    deeds = tally_of(range(30, 330)).deeds
    wanted = [*RATES, *FAULTS, *ORDERS, *(f"run by {way}" for way in WAYS), "snapshot"]
    wanted += "run paused", "queued run cancelled", "entry handover", "entry next attempt"
    wanted += "entry late", "entry abandoned", "entry started", "run continued", "unread signal"
    wanted += "repeated call of a step", "adopted attempt", "step goes on from a checkpoint"
    wanted += *LONG_RATES, *DRAIN_RATES, "step returns to its host"
    assert [name for name in wanted if not deeds[name]] == []


@pytest.mark.slow
def test_a_schedule_depends_neither_on_the_process_nor_on_a_trace() -> None:
    code = (
        "from tests.simulator.workloads.workflow_schedule import WorkflowSchedule\n"
        "print([WorkflowSchedule(seed, len).run() for seed in range(20)])"
    )
    environment = {"PYTHONHASHSEED": "12345", "PYTHONPATH": ":".join(sys.path)}
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output.strip() == str([WorkflowSchedule(seed).run() for seed in range(20)])


@pytest.mark.usefixtures("separate_reads")
def test_a_run_that_was_blamed_for_crashes_can_be_retried() -> None:
    assert run_schedule(31517, workload=Workload.WORKFLOWS).failure is None


@pytest.mark.usefixtures("separate_reads")
@pytest.mark.parametrize("seed", [1172, 1268], ids=["ended by force", "retried before it began"])
def test_a_signal_is_kept_when_its_run_changes_meanwhile(seed: int) -> None:
    assert run_schedule(seed, workload=Workload.WORKFLOWS).failure is None


@pytest.mark.usefixtures("separate_reads")
def test_a_host_that_has_lost_its_slot_takes_no_outcome_of_a_stopped_process() -> None:
    tally_of(range(18_271, 18_272))


def test_cleanup_waits_for_a_step_that_times_out_together_with_the_one_that_fails() -> None:
    tally_of(range(382, 383))


def test_a_signal_survives_a_timeout_of_the_activation_that_continues_as_new() -> None:
    summary = run_schedule(317, workload=Workload.WORKFLOWS)
    assert summary.failure is None, summary.detail
