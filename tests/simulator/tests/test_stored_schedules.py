"""A replica on a state file equals one in memory, through checkpoints, crashes and joins."""

import pytest

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally


def tally_of(seeds: range) -> Tally:
    """The sums of these schedules, none of which may fail."""
    tally = Tally()
    for seed in seeds:
        summary = run_schedule(seed, workload=Workload.STORED)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        assert summary.deeds["conversion"]
        assert summary.deeds["crash of the stored replica"]
        tally.add(summary)
    return tally


def test_a_few_schedules_hold() -> None:
    assert tally_of(range(8)).deeds["checkpoint of rows"]


@pytest.mark.slow
def test_many_schedules_hold_and_have_all_events() -> None:
    deeds = tally_of(range(8, 108)).deeds
    wanted = "whole checkpoint", "checkpoint given up", "adoption at a restart"
    wanted += "join with rows", "join with a whole snapshot", "run at an upgrade"
    assert [name for name in wanted if not deeds[name]] == []
