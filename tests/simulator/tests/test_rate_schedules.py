"""Clients receive no more than a limiter's rate in any period, whatever the faults."""

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally
from tests.simulator.workloads.rate_schedule import KEYS, RATE


def test_a_few_schedules_keep_the_bound_over_many_periods() -> None:
    tally = Tally()
    for seed in range(5):
        summary = run_schedule(seed, workload=Workload.RATES)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    assert tally.deeds["quota is granted"] > tally.schedules * len(KEYS) * RATE
    assert tally.deeds["a grant is settled"] and tally.deeds["a limiter is paused"]
    assert tally.changes["election"]
