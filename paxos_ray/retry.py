"""Retry utilities: exponential backoff, deadlines and background tasks."""

import asyncio
import math
from collections.abc import Awaitable, Coroutine
from typing import Any

from paxos_ray.system import real_time
from paxos_ray.system.logs import log

_MAX_DOUBLINGS = 64  # floats overflow after 1,023 doublings, which a long outage can reach

_tasks: set[asyncio.Task[Any]] = set()  # an event loop has only weak references to its tasks


class Backoff:
    """Exponential backoff that starts at `first_s` seconds and doubles up to `max_s`.

    It reads no clock and adds no jitter, so the simulator can run code that uses it.
    """

    __slots__ = ("failures", "first_s", "max_s")

    def __init__(self, first_s: float, max_s: float) -> None:
        self.first_s = first_s
        self.max_s = max_s
        self.failures = 0
        """The number of failures since the last success."""

    def next_s(self) -> float:
        """Record a failure and return the delay before the next attempt."""
        self.failures += 1
        return self.delay_s(self.failures - 1)

    def reset(self) -> None:
        """Record a success, resetting the delay to `first_s`."""
        self.failures = 0

    def delay_s(self, doublings: int) -> float:
        """Return the delay after this many doublings, for callers that count failures."""
        return min(self.first_s * 2.0 ** min(doublings, _MAX_DOUBLINGS), self.max_s)


class Deadline:
    """A deadline `limit_s` seconds from now on the monotonic clock. None means never."""

    __slots__ = ("at",)

    def __init__(self, limit_s: float | None) -> None:
        self.at = math.inf if limit_s is None else real_time.monotonic() + limit_s

    @property
    def expired(self) -> bool:
        """Whether the deadline has passed."""
        return real_time.monotonic() >= self.at

    def postpone(self, seconds: float) -> None:
        """Extend the deadline, for work that should not count toward it."""
        self.at += seconds

    def left_s(self, at_least: float = 0.0, at_most: float = math.inf) -> float:
        """Return the remaining seconds, clamped to the given bounds."""
        return min(max(self.at - real_time.monotonic(), at_least), at_most)

    def timeout_s(self) -> float | None:
        """Return the remaining seconds as a timeout, or None if there is no limit."""
        return None if self.at == math.inf else self.left_s()


async def within[T](work: Awaitable[T], limit_s: float | None) -> T:
    """Await `work`, or cancel it and raise `TimeoutError` after `limit_s` seconds.

    Unlike `asyncio.wait_for`, this starts the work even if no time is left.
    """
    async with asyncio.timeout(limit_s):
        return await work


def spawn[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Run `work` as a background task on the running event loop.

    Holds a reference to the task until it finishes, and logs any exception.
    """
    task = asyncio.get_running_loop().create_task(work)
    _tasks.add(task)
    task.add_done_callback(_on_done)
    return task


def _on_done(task: asyncio.Task[Any]) -> None:
    _tasks.discard(task)
    if not task.cancelled() and task.exception() is not None:
        log.error("a background task failed", exc_info=task.exception())
