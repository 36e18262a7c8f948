"""Calls, messages and steps make no more Python calls than their budgets allow."""

import pytest

from tests.durable.call_budgets import ADVICE, Counts, measure, recorded, totals, violations


@pytest.fixture(scope="module")
def counts() -> Counts:
    return measure()


def test_the_counts_are_within_their_budgets(counts: Counts) -> None:
    if found := violations(counts, recorded()):
        pytest.fail("\n\n".join([*found.values(), ADVICE]), pytrace=False)


def test_a_lone_one_step_run_takes_three_commits_and_no_read_of_its_host(counts: Counts) -> None:
    calls = {name.rpartition(":")[2]: count for name, count in counts["lone_run store"].items()}
    assert calls["StartMethods.start_run"] == 1
    assert calls["CommitMethods.commit_turns"] == 2
    assert "FetchMethods.fetch" not in calls


@pytest.mark.slow
def test_one_more_call_in_each_turn_is_noticed(counts: Counts) -> None:
    found = violations(measure("--add-call"), totals(counts))
    assert "wrapper" in found["pipelined_call host durable/runtime/runner.py"]
    assert all(" host" in part for part in found)


@pytest.mark.parametrize(("calls", "passes"), [(89, False), (91, True), (102, True), (104, False)])
def test_a_count_may_rise_by_3_and_fall_by_10_percent(calls: int, passes: bool) -> None:
    assert passes != bool(violations({"step host": {"function": calls}}, {"step host": 100}))
