"""Helpers that wait for a condition."""

import asyncio
import inspect
import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

from paxos_ray import Island, IslandStatus

SOON_S = 90.0
"""The timeout for a condition, long enough for a slow machine."""

PAUSE_S = 0.005
"""The delay between calls for clients that run throughout a test.

Without it, they would take CPU time away from the work that the test is waiting for.
"""

POLL_INTERVAL_S = 0.15
"""The delay between status requests, which cost time in every island process."""


def _pause_s(waited_s: float, usual_s: float, describe: Callable[[], object]) -> float:
    """Return the delay before the next poll. On timeout, fail with the result of `describe`.

    The delay grows because polling takes CPU time away from the work being awaited.
    """
    assert waited_s < SOON_S, describe()
    return min(0.001 + waited_s, usual_s) + min(waited_s / 20, 0.3)


def _in_vain() -> str:
    return f"waited for {SOON_S:g} s in vain"


def attempts(describe: Callable[[], object] = _in_vain, pause_s: float = 0.02) -> Iterator[int]:
    """Yield 0, 1, 2, … with delays, for a polling loop that exits with `break` or `return`.

    On timeout, fail with the result of `describe`.
    """
    began = time.monotonic()
    for attempt in itertools.count():
        yield attempt
        time.sleep(_pause_s(time.monotonic() - began, pause_s, describe))


def until(condition: Callable[[], Any], describe: Callable[[], object] = _in_vain) -> Any:
    """Call `condition` until its result is truthy, and return that result."""
    for _ in attempts(describe):
        if answer := condition():
            break
    return answer


async def until_async(condition: Callable[[], Any]) -> Any:
    """Async version of `until`, on the event loop's clock. `condition` may return an awaitable."""
    clock = asyncio.get_running_loop().time
    began = clock()
    while True:
        answer = condition()
        if answer := await answer if inspect.isawaitable(answer) else answer:
            return answer
        await asyncio.sleep(_pause_s(clock() - began, 0.005, _in_vain))


def await_status(island: Island, condition: Callable[[IslandStatus], Any]) -> IslandStatus:
    """Wait for a status for which `condition` is true, and return it."""
    for _ in attempts(lambda: status, POLL_INTERVAL_S):
        if condition(status := island.status(timeout_s=SOON_S)):
            break
    return status


def waiting_watches(island: Any) -> int:
    """Return how many of this client's calls are waiting for an event."""
    return sum(bool(buffer.notifier._callbacks) for buffer in island._client.events._buffers)


def is_whole(status: IslandStatus) -> bool:
    """Return whether the island has its target shape and all its citizens are alive."""
    return status.shaped and all(citizen.alive for citizen in status.citizens)
