"""No limit is exceeded, no permit leaks and no run starves, under the faults of many seeds."""

import pytest

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally


def tally_of(seeds: range, workload: Workload = Workload.LIMITS) -> Tally:
    """The sums of these schedules, none of which may fail."""
    tally = Tally()
    for seed in seeds:
        summary = run_schedule(seed, workload=workload)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    return tally


def test_a_few_schedules_hold() -> None:
    assert tally_of(range(6)).deeds["entry put back"] > 6


@pytest.mark.slow
def test_many_schedules_hold_and_have_all_faults() -> None:
    deeds = tally_of(range(30, 90)).deeds  # about one seed in a hundred abandons an entry
    wanted = "changed limit", "run waits for max_runs", "host departs with permits", "snapshot"
    wanted += "session ends", "process dies", "entry abandoned", "run paused", "run continued"
    assert [name for name in wanted if not deeds[name]] == []


def test_tenants_are_served_in_turn_and_within_their_bounds() -> None:
    deeds = tally_of(range(32, 48), Workload.ADMISSION).deeds
    wanted = "tenant waits for its turn", "tenant waits for its bound", "priority goes first"
    assert [name for name in (*wanted, "stopped limit", "kill") if not deeds[name]] == []


@pytest.mark.usefixtures("separate_reads")
def test_no_signal_overtakes_one_that_was_on_its_way_when_its_run_failed() -> None:
    assert tally_of(range(5_544, 5_545)).deeds["retry_run"] == 1


@pytest.mark.usefixtures("separate_reads")
def test_an_offer_that_is_lost_with_its_host_is_made_again() -> None:
    tally_of(range(19_930, 19_931))
