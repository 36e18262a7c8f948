"""Helpers that wait for a condition, for tests on a real Ray."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from paxos_ray import Island, IslandStatus

SOON_S = 90.0
"""Time limit for a condition: long enough for a slow machine."""

PAUSE_S = 0.005
"""The pause of clients that call as long as a test lasts. Without it, they would take the processor
from the work that the test waits for."""

POLL_INTERVAL_S = 0.15
"""The pause between two requests for the status, which cost all processes of the island time."""


def _pause(began: float, least_s: float) -> bool:
    """Pause before the next check of a wait, and longer if it has been long: checks take the
    processor from the work that is waited for. Returns False if the time is up."""
    waited_s = time.monotonic() - began
    time.sleep(least_s + min(waited_s / 20, 0.3))
    return waited_s < SOON_S


def until(condition: Callable[[], Any]) -> Any:
    """Call `condition` until its result is truthy, and return that result."""
    began = time.monotonic()
    while not (answer := condition()):
        assert _pause(began, 0.02)
    return answer


def await_status(island: Island, condition: Callable[[IslandStatus], Any]) -> IslandStatus:
    """Wait for a status for which `condition` is true, and return it."""
    began = time.monotonic()
    while not condition(status := island.status(timeout_s=SOON_S)):
        assert _pause(began, POLL_INTERVAL_S), status
    return status


def is_whole(status: IslandStatus) -> bool:
    """Whether the island has the shape that was asked for, and all its citizens are alive."""
    return status.shaped and all(citizen.alive for citizen in status.citizens)
