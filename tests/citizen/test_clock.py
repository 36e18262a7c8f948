"""A citizen's clock does not count time in which it or another citizen was busy."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from paxos_ray.citizen import clock
from paxos_ray.citizen.clock import BEAT_MS, TimeoutClock


class Scene:
    """A citizen's clock. The test holds the citizen's lock from the start."""

    ms = 0

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(clock, "_ms", lambda: self.ms)
        self.lock = threading.Lock()
        self.clock = TimeoutClock(self.lock)


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    scene = Scene(monkeypatch)
    with scene.lock:
        scene.clock.start()
        yield scene


def test_time_in_which_a_citizen_was_busy_does_not_count(scene: Scene) -> None:
    scene.ms = 5_000
    assert scene.clock.now() == BEAT_MS


def test_the_citizen_s_own_busy_time_is_excluded_before_that_of_others(scene: Scene) -> None:
    scene.ms = 5_000
    scene.clock.exclude(400)  # by another thread, before the citizen reads the clock
    assert scene.clock.now() == BEAT_MS
    scene.ms = 5_200
    assert scene.clock.now() == BEAT_MS + 200


def test_time_is_excused_only_once(scene: Scene) -> None:
    for scene.ms in range(0, 1_001, 200):
        scene.clock.now()
    scene.clock.exclude(600)
    scene.clock.exclude(500)
    assert scene.clock.now() == 1_000, "time does not go back"
    scene.ms = 1_250
    scene.clock.now()
    scene.ms = 1_500
    assert scene.clock.now() == 1_000
    scene.ms = 1_700
    assert scene.clock.now() == 1_100
