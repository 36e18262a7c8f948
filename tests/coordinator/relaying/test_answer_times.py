"""How soon silence is suspicious, depending on how quickly citizens have responded lately."""

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.coordinator.relaying.failure_detector import TIMEOUT_FACTOR, WINDOW_S, AnswerTimes

LEAST_S, MOST_S = 0.1, 0.4


class Setup:
    def __init__(self) -> None:
        self.times = AnswerTimes(0.0)
        self.first: Any = SimpleNamespace(id="a", calls={}, able=True, is_slow=False)
        self.second: Any = SimpleNamespace(id="b", calls={}, able=True, is_slow=False)

    def observe(self, now: float) -> float:
        self.times.observe([self.first, self.second], now)
        return self.times.limit(LEAST_S, MOST_S)


@pytest.fixture
def quiet() -> Setup:
    """A whole window has passed with quick responses."""
    setup = Setup()
    setup.observe(WINDOW_S)
    return setup


def test_the_silence_threshold_starts_at_its_maximum() -> None:
    setup = Setup()
    assert setup.observe(WINDOW_S - 0.1) == MOST_S, "nothing is known yet"
    assert setup.observe(WINDOW_S) == LEAST_S


def test_a_slow_response_counts_for_a_whole_window(quiet: Setup) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.observe(at + 0.05)
    assert quiet.observe(at + 0.06) == LEAST_S, "it is not answered yet"
    quiet.first.calls.clear()
    assert quiet.observe(at + 0.07) == pytest.approx(TIMEOUT_FACTOR * 0.06)
    assert quiet.observe(2 * WINDOW_S) == pytest.approx(TIMEOUT_FACTOR * 0.06)
    assert quiet.observe(3 * WINDOW_S) == LEAST_S


def test_a_citizen_that_does_not_respond_is_no_baseline_for_others(quiet: Setup) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.observe(at + 10)
    quiet.first.able = False  # suspected: its calls are given up
    quiet.first.calls.clear()
    assert quiet.observe(at + 10.1) == LEAST_S


@pytest.mark.parametrize(("away_s", "limit_s"), [(0.2, MOST_S), (0.5, MOST_S), (1.0, LEAST_S)])
def test_a_citizen_that_was_only_slow_makes_the_limits_longer(
    quiet: Setup, away_s: float, limit_s: float
) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.observe(at + 0.15)
    quiet.first.able = False
    quiet.first.calls.clear()
    assert quiet.observe(at + away_s) == LEAST_S, "it may be gone"
    quiet.first.able = True
    assert quiet.observe(at + away_s + 0.05) == limit_s


def test_time_without_the_cpu_counts(quiet: Setup) -> None:
    quiet.times.note(10.0)
    assert quiet.observe(WINDOW_S + 1) == MOST_S


def test_the_upper_limit_grows_for_a_while_if_several_were_suspected_in_vain(quiet: Setup) -> None:
    quiet.times.note(10.0)
    quiet.first.able = quiet.second.able = False
    assert quiet.observe(WINDOW_S + 1) == MOST_S
    quiet.first.able = True
    assert quiet.observe(WINDOW_S + 2) == 2 * MOST_S
    assert quiet.observe(WINDOW_S + 12) == MOST_S


def test_an_outage_does_not_raise_the_upper_limit(quiet: Setup) -> None:
    quiet.times.note(10.0)
    quiet.first.able = quiet.second.able = False
    quiet.observe(1)
    quiet.first.able = True
    assert quiet.observe(WINDOW_S + 2) == MOST_S
