"""Islands with slow links and slow processes make progress, because their timeouts grow."""

import pytest

from tests.simulator.schedules import slow
from tests.simulator.seeds import Workload, run_schedule


@pytest.mark.parametrize("seed", range(1, 21))
def test_a_slow_island_makes_progress(seed: int) -> None:
    summary = run_schedule(seed, workload=Workload.SLOW)
    assert summary.failure is None, summary.detail


def test_with_fixed_limits_it_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow, "MAX_STRETCH", 1)
    monkeypatch.setattr(slow, "PROGRESS_TIMEOUTS", 200)
    failures = (run_schedule(seed, workload=Workload.SLOW).failure for seed in range(1, 21))
    assert slow.SLOW_PROGRESS in failures


def test_citizens_that_fail_in_turn_reach_a_limit_that_is_long_enough():
    assert run_schedule(16119, workload=Workload.SLOW).failure is None
