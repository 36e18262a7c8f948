"""Helpers that wait for a condition."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

from paxos_ray import Island, IslandStatus

SOON_S = 90.0
"""Time limit for a condition: long enough for a slow machine."""

PAUSE_S = 0.005
"""The pause of clients that call as long as a test lasts. Without it, they would take the processor
from the work that the test waits for."""

POLL_INTERVAL_S = 0.15
"""The pause between two requests for the status, which cost all processes of the island time."""


def _pause_s(waited_s: float, usual_s: float, describe: Callable[[], object]) -> float:
    """The pause before the next check of a wait. It grows, since checks take the processor from the
    work that is waited for. Fails with the result of `describe` if the time is up."""
    assert waited_s < SOON_S, describe()
    return min(0.001 + waited_s, usual_s) + min(waited_s / 20, 0.3)


def _in_vain() -> str:
    return f"waited for {SOON_S:g} s in vain"


def attempts(describe: Callable[[], object] = _in_vain, pause_s: float = 0.02) -> Iterator[int]:
    """Count from 0, with pauses, for a loop that ends with `break` or `return`. Fails with the
    result of `describe` if the time is up."""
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
    """Async version of `until`, by the event loop's clock. `condition` may return an awaitable."""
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
    """The number of calls of this client that wait for an event."""
    return sum(bool(buffer.notifier._callbacks) for buffer in island._client.events._buffers)


def is_whole(status: IslandStatus) -> bool:
    """Whether the island has the shape that was asked for, and all its citizens are alive."""
    return status.shaped and all(citizen.alive for citizen in status.citizens)
