"""Client-side backpressure: limits the total size of a client's pending calls.

Additional calls wait for capacity.
"""

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from paxos_ray.client import blocking
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.limits import memory_of
from paxos_ray.procession.wakeup import Wakeup
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import Overloaded
from paxos_ray.wire.settings import Limits

CALL_BYTES = 320
"""The memory overhead of a call, excluding its arguments, in bytes."""


def weigh(operation: Operation) -> int:
    """Estimate how many bytes a call occupies while it is pending."""
    weight = CALL_BYTES
    try:
        for argument in operation[2]:
            weight += argument.bit_length() >> 3 if type(argument) is int else memory_of(argument)
    except RecursionError:
        pass  # the call fails later, with an error that says why
    return weight


class Backlog(NamedTuple):
    """Statistics about one process's pending calls to an island.

    Attributes:
        calls: The number of calls that have not received a response yet.
        bytes: The total size of those calls, in bytes.
        limit: The limit on `bytes`. See `Limits.client_bytes`.
        waiting: The number of calls that are waiting for capacity.
        refused: The number of calls that have been rejected so far.
    """

    calls: int
    bytes: int
    limit: int
    waiting: int
    refused: int


class _WaitingCall:
    """A call that is waiting for capacity.

    `admitted` is set once capacity is granted, and `error` if the call should stop waiting.
    """

    __slots__ = ("admitted", "error", "wake", "weight")

    def __init__(self, weight: int, wake: Callable[[], object]) -> None:
        self.weight = weight
        self.wake = wake
        self.admitted = False
        self.error: Exception | None = None


class FlowControl:
    """Admits calls as long as the pending ones total less than `limit` bytes.

    Other calls wait, in threads or coroutines, and are admitted in order.
    """

    def __init__(self, limit: int = Limits().client_bytes) -> None:
        self.limit = limit
        self.weight = 0
        self.calls = 0
        self.refused = 0
        # Reentrant: the garbage collector may close a waiting coroutine at any moment.
        self._lock = threading.RLock()
        self._waiters: deque[_WaitingCall] = deque()
        self._closed = False

    @property
    def backlog(self) -> Backlog:
        """Statistics about pending and waiting calls."""
        with self._lock:
            waiting = len(self._waiters)
            return Backlog(self.calls, self.weight, self.limit, waiting, self.refused)

    def enter(self, weight: int) -> bool:
        """Try to admit a call of `weight` bytes without waiting.

        Returns whether it was admitted.
        """
        with self._lock:
            if self._closed:
                return True
            if self.weight >= self.limit or self._waiters:
                return False
            self.weight += weight
            self.calls += 1
            return True

    def force(self, weight: int) -> None:
        """Admit a call of `weight` bytes regardless of the limit."""
        with self._lock:
            self.weight += weight
            self.calls += 1

    def wait(self, weight: int, patience_s: float | None) -> None:
        """Wait up to `patience_s` seconds for a call of `weight` bytes to be admitted.

        Raises `Overloaded` on timeout, or immediately in a thread that runs an event loop, which
        must not be blocked. An interrupted call is not admitted.
        """
        if patience_s != 0 and in_event_loop():
            raise self._refusal("; in a coroutine, `await method.submit(…)` waits for capacity")
        wakeup = Wakeup()
        with self._queued(weight, wakeup.set):
            blocking.wait(wakeup.wait, patience_s)

    async def wait_async(self, weight: int, patience_s: float | None) -> None:
        """Async version of `wait`. A cancelled call is not admitted."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()

        def finish() -> None:
            if not future.done():
                future.set_result(None)

        with self._queued(weight, lambda: loop.call_soon_threadsafe(finish)):
            await blocking.watched(asyncio.wait([future], timeout=patience_s))

    @contextlib.contextmanager
    def _queued(self, weight: int, wake: Callable[[], object]) -> Iterator[None]:
        """Queue a call of `weight` bytes for the duration of the `with` block.

        Calls `wake` when the call is admitted, and raises `Overloaded` if the block exits before
        then. If the wait is cancelled or interrupted, the capacity is released.
        """
        waiter, admitted = _WaitingCall(weight, wake), False
        try:
            with self._lock:
                self._waiters.append(waiter)
                self._admit()
            yield
            admitted = waiter.admitted
        finally:
            if not admitted:
                with self._lock:
                    if waiter.admitted:
                        self._release(waiter)
                    elif waiter in self._waiters:
                        self._waiters.remove(waiter)
                    self._admit()
        if not admitted:
            detail = "" if waiter.error is None else f": {waiter.error}"
            raise self._refusal(detail) from waiter.error

    def reject_waiting(self, error: Exception) -> None:
        """Fail all waiting calls with `Overloaded`, caused by `error`. They were not sent."""
        with self._lock:
            for waiter in list(self._waiters):
                waiter.error = error
                with contextlib.suppress(RuntimeError):  # its loop is closed
                    waiter.wake()

    def leave(self, weight: int, calls: int) -> None:
        """Release the capacity of completed calls, given their total size and their number."""
        with self._lock:
            self.weight -= weight
            self.calls -= calls
            self._admit()

    def set_limit(self, limit: int) -> None:
        """Change the limit."""
        with self._lock:
            self.limit = limit
            self._admit()

    def close(self) -> None:
        """Admit all calls from now on, because the client is closed or belongs to a host."""
        with self._lock:
            self._closed = True
            self._admit()

    def _admit(self) -> None:
        waiters = self._waiters
        while waiters and (self.weight < self.limit or self._closed):
            waiter = waiters.popleft()
            waiter.admitted = True
            self.weight += waiter.weight
            self.calls += 1
            try:
                waiter.wake()
            except RuntimeError:  # the waiter's loop is closed, so the call will never be sent
                if waiter.admitted:
                    self._release(waiter)

    def _release(self, waiter: _WaitingCall) -> None:
        waiter.admitted = False
        self.weight -= waiter.weight
        self.calls -= 1

    def _refusal(self, detail: str = "") -> Overloaded:
        self.refused += 1
        return Overloaded(
            f"too many pending calls: {self.calls}, totaling {self.weight} bytes; the limit is "
            f"{self.limit} bytes{detail}"
        )


def in_event_loop() -> bool:
    """Return whether this thread is running an event loop, which must not be blocked."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


keep_names(__name__)
