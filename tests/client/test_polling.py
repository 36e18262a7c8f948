"""A process polls for answers only for a moment, and only while that is of use."""

from __future__ import annotations

from collections import deque

import pytest

from paxos_ray.client.polling import LEAST_LOOKS, LIMIT_S, MOST_PAUSE_S, VARIABLE, Polling

ROUND_S = 10e-6
SOON_S = LIMIT_S / 3


class Caller:
    """Makes calls in simulated time. It stands in for the event loop, too."""

    def __init__(self):
        self.now = self.answered_at = 0.0
        self.ready = deque()
        self.polling = Polling(self, lambda: self.now < self.answered_at, lambda: self.now)

    def call_soon(self, callback, *arguments):
        self.ready.append((callback, arguments))

    def call(self, takes_s, round_s=ROUND_S):
        """Make a call whose answer takes so long. Returns how long the loop was kept awake."""
        began, self.answered_at = self.now, self.now + takes_s
        self.polling.begin()
        while self.ready:
            self.now += round_s
            callback, arguments = self.ready.popleft()
            callback(*arguments)
        awake_s, self.now = self.now - began, max(self.now, self.answered_at)
        return awake_s


@pytest.fixture
def caller(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    return Caller()


def test_polling_lasts_until_the_answer(caller):
    for _ in range(20):
        assert caller.call(SOON_S) == pytest.approx(SOON_S, abs=2 * ROUND_S)


def test_polling_ends_without_an_answer(caller):
    assert caller.call(60.0) == pytest.approx(LIMIT_S, abs=2 * ROUND_S)


@pytest.mark.parametrize(
    ("takes_s", "round_s"),
    [
        pytest.param(2 * LIMIT_S, ROUND_S, id="slow network"),
        pytest.param(SOON_S, 2 * LIMIT_S, id="busy machine"),
        pytest.param(SOON_S, 2 * SOON_S / LEAST_LOOKS, id="shared core"),
    ],
)
def test_useless_polling_gets_rare_and_comes_back_when_it_is_of_use(caller, takes_s, round_s):
    awake_s = sum(caller.call(takes_s, round_s) for _ in range(10_000))
    assert awake_s < 0.03 * caller.now
    caller.now += MOST_PAUSE_S
    assert all(caller.call(SOON_S) for _ in range(20))
    caller.call(takes_s, round_s)
    caller.now += LIMIT_S
    assert caller.call(SOON_S), "a single useless attempt is soon forgotten"


def test_an_answer_counts_as_late_if_the_process_had_to_wait_for_its_core(caller):
    caller.answered_at = 1.0
    caller.polling.begin()
    for look in range(2 * LEAST_LOOKS + 1):
        caller.now = 2.0 if look == 2 * LEAST_LOOKS else 0.0
        callback, arguments = caller.ready.popleft()
        callback(*arguments)
    assert caller.call(SOON_S) == 0


def test_calls_that_overlap_share_one_attempt(caller):
    for _ in range(5):
        caller.polling.begin()
    assert len(caller.ready) == 1


def test_polling_can_be_switched_off(monkeypatch):
    monkeypatch.setenv(VARIABLE, "0")
    assert Caller().call(SOON_S) == 0
