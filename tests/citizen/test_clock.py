"""A citizen's clock does not count time in which it or another citizen was busy."""

import threading
from collections.abc import Iterator

import pytest

from paxos_ray.citizen import clock
from paxos_ray.citizen.clock import BEAT_MS, TimeoutClock


class Setup:
    """A citizen's clock. The test holds the citizen's lock from the start."""

    ms = 0

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(clock, "_ms", lambda: self.ms)
        self.lock = threading.Lock()
        self.clock = TimeoutClock(self.lock)


@pytest.fixture
def setup(monkeypatch: pytest.MonkeyPatch) -> Iterator[Setup]:
    setup = Setup(monkeypatch)
    with setup.lock:
        setup.clock.start()
        yield setup


def test_time_in_which_a_citizen_was_busy_does_not_count(setup: Setup) -> None:
    setup.ms = 5_000
    assert setup.clock.now() == BEAT_MS


def test_the_citizens_own_busy_time_is_excluded_first(setup: Setup) -> None:
    setup.ms = 5_000
    setup.clock.exclude(400)  # by another thread, before the citizen reads the clock
    assert setup.clock.now() == BEAT_MS
    setup.ms = 5_200
    assert setup.clock.now() == BEAT_MS + 200


def test_time_is_excused_only_once(setup: Setup) -> None:
    for setup.ms in range(0, 1_001, 200):
        setup.clock.now()
    setup.clock.exclude(600)
    setup.clock.exclude(500)
    assert setup.clock.now() == 1_000, "time does not go back"
    setup.ms = 1_250
    setup.clock.now()
    setup.ms = 1_500
    assert setup.clock.now() == 1_000
    setup.ms = 1_700
    assert setup.clock.now() == 1_100
