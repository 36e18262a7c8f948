"""Iterators over live streams of items, usable from threads and coroutines."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, Final, Self

from paxos_ray.client import blocking
from paxos_ray.client.outages import timed_out
from paxos_ray.client.program_end import end_daemon_thread, suspend_daemon_task
from paxos_ray.client.steps import DefaultLimit, is_in_step
from paxos_ray.machines.values.checks import Duration, seconds
from paxos_ray.procession import EMPTY, Absent
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

LONG_S = 1e8
"""Timeouts above this many seconds (three years) are treated as unlimited."""

ANSWER_S = 5.0
"""The minimum time that a blocking call gives the island to respond, in seconds.

This applies even if the call's `timeout_s` is shorter. Otherwise, the call could report a timeout
although a result was available. The value is longer than a leader or coordinator failover takes.
"""


class Own(Enum):
    """The default `timeout_s` of `next` methods: the timeout the iterator was created with."""

    OWN = "as long as an iteration waits"


OWN: Final = Own.OWN


class Notifier:
    """Callbacks for new items, which may arrive on any thread.

    List mutations are atomic, so no lock is needed and finalizers can use this object at any time.
    """

    def __init__(self) -> None:
        self._callbacks: list[Callable[[], object]] = []

    @contextlib.contextmanager
    def subscribed(self, callback: Callable[[], object]) -> Iterator[None]:
        """Call `callback`, from any thread, for each new item during the `with` block."""
        self._callbacks.append(callback)
        try:
            yield
        finally:
            self._callbacks.remove(callback)

    def notify(self) -> None:
        """Notify all callbacks of a new item."""
        for callback in list(self._callbacks):
            callback()


class LiveIterator[T]:
    """An iterator for threads and coroutines.

    When used as a context manager, it waits on entry until its starting position is known.
    """

    def __init__(self, notifier: Notifier, timeout_s: Duration | None) -> None:
        self._notifier = notifier
        self._timeout_s = limit_of(timeout_s)

    def close(self) -> None:
        """Stop iterating. Calling this again has no effect."""
        raise NotImplementedError

    def _take(self) -> T | Absent:
        """Return the next item, `EMPTY` if there is none yet, or `END` if there are no more.

        Raises the iterator's errors.
        """
        raise NotImplementedError

    def _poll_start(self) -> Absent | None:
        """Return `EMPTY` until the starting position is known, or raise if it never will be."""
        raise NotImplementedError

    def _next(self, timeout_s: Duration | Own | None) -> T | None:
        item = self._wait(self._take, self._limit(timeout_s))
        return None if isinstance(item, Absent) else item

    async def _next_async(self, timeout_s: Duration | Own | None) -> T | None:
        item = await self._wait_async(self._take, self._limit(timeout_s))
        return None if isinstance(item, Absent) else item

    def _limit(self, timeout_s: Duration | Own | None) -> float | None:
        return self._timeout_s if timeout_s is OWN else limit_of(timeout_s)

    def _wait(self, poll: Callable[[], Any], timeout_s: float | None) -> Any:
        """Wait until `poll` returns something other than `EMPTY`, or raise `TimedOut`."""
        end_daemon_thread()
        item = poll()
        if item is EMPTY:
            deadline = Deadline(timeout_s)
            event = threading.Event()
            with self._notifier.subscribed(event.set):
                while (item := poll()) is EMPTY:
                    if not blocking.wait(event.wait, deadline.timeout_s()):
                        raise self._timed_out(timeout_s)
                    end_daemon_thread()
                    event.clear()
        return item

    async def _wait_async(self, poll: Callable[[], Any], timeout_s: float | None) -> Any:
        """Async version of `_wait`. Cancellation never loses an item."""
        await suspend_daemon_task()
        item = poll()
        if item is EMPTY:
            loop = asyncio.get_running_loop()
            event = asyncio.Event()

            def callback() -> None:
                with contextlib.suppress(RuntimeError):  # the loop may already be closed
                    loop.call_soon_threadsafe(event.set)

            with self._notifier.subscribed(callback):
                try:
                    async with asyncio.timeout(timeout_s):
                        while (item := poll()) is EMPTY:
                            await blocking.watched(event.wait())
                            await suspend_daemon_task()
                            event.clear()
                except TimeoutError:
                    raise self._timed_out(timeout_s) from None
        return item

    def _timed_out(self, timeout_s: float | None) -> TimedOut:
        return timed_out(f"{self!r}: nothing new within {timeout_s:g} s; you can continue to wait")

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        item = self._next(OWN)
        if item is None:
            raise StopIteration
        return item

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        item = await self._next_async(OWN)
        if item is None:
            raise StopAsyncIteration
        return item

    def __enter__(self) -> Self:
        try:
            self._wait(self._poll_start, at_least_answer_time(self._timeout_s))
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        try:
            await self._wait_async(self._poll_start, at_least_answer_time(self._timeout_s))
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def at_least_answer_time(limit_s: float | None) -> float | None:
    """Return the larger of `limit_s` and `ANSWER_S`. None means no timeout."""
    return None if limit_s is None else max(limit_s, ANSWER_S)


def limit_of(timeout_s: Duration | None) -> float | None:
    """Convert a timeout to seconds, or to None if it is unlimited. May raise `InvalidArgument`."""
    if timeout_s is None or (type(timeout_s) is DefaultLimit and is_in_step()):
        return None
    limit_s = seconds("timeout_s", timeout_s)
    return None if limit_s >= LONG_S else limit_s


def seconds_of(timeout_s: Duration) -> float:
    """Convert a required timeout to seconds. May raise `InvalidArgument`."""
    return min(seconds("timeout_s", timeout_s), LONG_S)
