"""Simulated requests get only committed replies, and joins give one run."""

import pytest

from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.swarm import Tally


@pytest.mark.slow
def test_a_few_schedules_pass_and_reach_each_outcome() -> None:
    tally = Tally()
    for seed in range(16):
        summary = run_schedule(seed, workload=Workload.REQUESTS)
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        tally.add(summary)
    wanted = [
        *("request replied", "request unanswered at the end", "repeated request"),
        *("request dropped by a continuation", "request reopened by a retry"),
        *("run by join", "join of a queued run", "join of a waiting run", "repeated join"),
        *("kill", "new version"),
    ]
    assert [name for name in wanted if not tally.deeds[name]] == []
