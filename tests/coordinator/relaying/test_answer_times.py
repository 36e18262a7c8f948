"""How soon silence is suspicious, depending on how quickly citizens have answered lately."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.coordinator.relaying.failure_detector import TIMES, WINDOW_S, AnswerTimes

LEAST_S, MOST_S = 0.1, 0.4


class Scene:
    def __init__(self) -> None:
        self.times = AnswerTimes(0.0)
        self.first: Any = SimpleNamespace(id="a", calls={}, able=True)
        self.second: Any = SimpleNamespace(id="b", calls={}, able=True)

    def look(self, now: float) -> float:
        self.times.look([self.first, self.second], now)
        return self.times.limit(LEAST_S, MOST_S)


@pytest.fixture
def quiet() -> Scene:
    """A whole window has passed with quick answers."""
    scene = Scene()
    scene.look(WINDOW_S)
    return scene


def test_at_first_silence_must_last_longest() -> None:
    scene = Scene()
    assert scene.look(WINDOW_S - 0.1) == MOST_S, "nothing is known yet"
    assert scene.look(WINDOW_S) == LEAST_S


def test_a_slow_answer_counts_for_a_whole_window(quiet: Scene) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.look(at + 0.05)
    assert quiet.look(at + 0.06) == LEAST_S, "it is not answered yet"
    quiet.first.calls.clear()
    assert quiet.look(at + 0.07) == pytest.approx(TIMES * 0.06)
    assert quiet.look(2 * WINDOW_S) == pytest.approx(TIMES * 0.06)
    assert quiet.look(3 * WINDOW_S) == LEAST_S


def test_a_citizen_that_does_not_answer_is_no_measure_for_others(quiet: Scene) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.look(at + 10)
    quiet.first.able = False  # suspected: its calls are given up
    quiet.first.calls.clear()
    assert quiet.look(at + 10.1) == LEAST_S


@pytest.mark.parametrize(("away_s", "limit_s"), [(0.2, MOST_S), (0.5, MOST_S), (1.0, LEAST_S)])
def test_a_citizen_that_was_only_slow_makes_the_limits_longer(
    quiet: Scene, away_s: float, limit_s: float
) -> None:
    at = WINDOW_S + 1
    quiet.first.calls["call"] = at
    quiet.look(at + 0.15)
    quiet.first.able = False
    quiet.first.calls.clear()
    assert quiet.look(at + away_s) == LEAST_S, "it may be gone"
    quiet.first.able = True
    assert quiet.look(at + away_s + 0.05) == limit_s


def test_time_without_the_cpu_counts(quiet: Scene) -> None:
    quiet.times.note(10.0)
    assert quiet.look(WINDOW_S + 1) == MOST_S
