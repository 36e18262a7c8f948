"""Only idle actors and old failed runs expire, and each failure has one message."""

import pytest

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally


def test_a_few_schedules_hold_and_let_things_expire() -> None:
    tally = Tally()
    for seed in range(7):
        summary = run_schedule(seed, workload=Workload.RETENTION)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    wanted = "idle actor is deleted", "failed run expires", "failure is handled"
    assert [name for name in wanted if not tally.deeds[name]] == []


@pytest.mark.usefixtures("separate_reads")
def test_a_host_does_not_let_go_of_an_actor_whose_turn_is_not_committed() -> None:
    assert run_schedule(1_104, workload=Workload.RETENTION).failure is None
