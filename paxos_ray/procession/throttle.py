"""A queue with back-pressure: pushing waits for room. For several threads and event loops."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from paxos_ray.procession.consumer import Consumer
from paxos_ray.procession.errors import Ended, ProcessionError, TimedOut
from paxos_ray.procession.heft import Heft
from paxos_ray.procession.node import EMPTY, END, Absent
from paxos_ray.procession.queue import BITS, Procession
from paxos_ray.procession.shifter import Shifter
from paxos_ray.procession.waiting import wake
from paxos_ray.procession.wakeup import Wakeup

T = TypeVar("T")


@dataclass(slots=True, eq=False)
class WaitingPush(Generic[T]):
    """A value that waits for room. Once `done`, it is in the queue, or `error` is the refusal."""

    value: T
    weight: float
    notify: Callable[[], object]  # called when it is done
    done: bool = False
    error: Exception | None = None


class Throttle(Generic[T]):
    """A queue whose `enqueue` waits while the held values weigh as much as `limit` allows.

    A value is pushed when it fits within `limit`, or when nothing is held. Waiting values are
    pushed in the order in which they came, whether from threads or tasks: a light one does not
    overtake a heavy one. Values are held until all consumers (`shifter`) have shifted them; while
    there is no consumer, they are kept for the next one. Safe for any number of threads and event
    loops. `weigh` and `limit` are those of `Heft`, `bits` is that of `Procession`. Raises
    `InvalidSetting`.
    """

    def __init__(
        self, weigh: Callable[[T], float], limit: float, *, bits: int | None = BITS
    ) -> None:
        self._lock = threading.RLock()
        self._queue: Procession[T] = Procession(bits=bits)
        self._placeholder = self._queue.shifter()  # holds the values while there is no consumer
        self._heft = Heft(self._queue, weigh, limit)
        self._waiting: deque[WaitingPush[T]] = deque()

    def enqueue(self, value: T, timeout_s: float | None = None) -> None:
        """Append a value, and wait up to `timeout_s` seconds for room. Do not call it in an event
        loop's thread.

        Raises `TimedOut`, in which case the value was not pushed, and `Ended`, also if the stream
        ends while it waits.
        """
        wakeup = Wakeup()
        waiter = self._enter(value, wakeup.set)
        if waiter is not None:
            wakeup.wait(timeout_s)
            self._raise_unless_pushed(waiter, timeout_s)

    async def enqueue_async(self, value: T, timeout_s: float | None = None) -> None:
        """Async version of `enqueue`. If it is cancelled while it waits, the value is not pushed,
        unless it was pushed just before the cancellation."""
        import asyncio  # programs with threads only do not import asyncio

        future = asyncio.get_running_loop().create_future()
        waiter = self._enter(value, lambda: wake(future))
        if waiter is not None:
            try:
                await asyncio.wait([future], timeout=timeout_s)
            except asyncio.CancelledError:
                self._withdraw(waiter)
                raise
            self._raise_unless_pushed(waiter, timeout_s)

    def shifter(self) -> Outlet[T]:
        """A new consumer. It gets the values pushed from now on; if there is no other consumer,
        also those that are held."""
        with self._lock:
            if self._placeholder.destroyed:
                return Outlet(self, self._queue.shifter())
            outlet = Outlet(self, self._placeholder.shifter())
            self._placeholder.destroy()
            return outlet

    def end(self) -> None:
        """End the stream: waiting calls of `enqueue` raise `Ended`; held values can still be
        shifted."""
        with self._lock:
            self._queue.end()
            self._admit()

    @property
    def heft(self) -> float:
        """The weight of the held values."""
        return self._heft.current

    @property
    def heft_peak(self) -> float:
        """The highest weight that was held at once."""
        return self._heft.peak

    @property
    def limit(self) -> float:
        """The highest weight that may be held."""
        return self._heft.limit

    @property
    def waiting(self) -> int:
        """How many values wait for room."""
        return len(self._waiting)

    def __len__(self) -> int:
        with self._lock:
            return len(self._queue)

    def _enter(self, value: T, notify: Callable[[], object]) -> WaitingPush[T] | None:
        """Push a value and return None, or let it wait and return the waiter, which calls `notify`
        once it is done."""
        with self._lock:
            if self._queue.ended:
                raise Ended("the stream has ended: nothing can be pushed")
            weight = self._heft.weighed(value)
            if not self._waiting and self._heft.fits(weight):
                self._heft.push_weighed(value, weight)
                return None
            waiter = WaitingPush(value, weight, notify)
            self._waiting.append(waiter)
            return waiter

    def _raise_unless_pushed(self, waiter: WaitingPush[T], timeout_s: float | None) -> None:
        """Raise the waiter's error, or `TimedOut` if it is still waiting."""
        if not self._withdraw(waiter):
            raise TimedOut(f"there was no room within {timeout_s} s: the value was not pushed")
        if waiter.error is not None:
            raise waiter.error

    def _withdraw(self, waiter: WaitingPush[T]) -> bool:
        """Return whether the waiter is done. If not, withdraw its value and push those behind
        it that fit now."""
        with self._lock:
            if not waiter.done:
                self._waiting.remove(waiter)
                self._admit()
            return waiter.done

    def _admit(self) -> None:
        """Push waiting values, in order, as long as they fit. After the end, all are refused."""
        waiting, heft = self._waiting, self._heft
        while waiting and (self._queue.ended or heft.fits(waiting[0].weight)):
            waiter = waiting.popleft()
            try:
                heft.push_weighed(waiter.value, waiter.weight)
            except ProcessionError as refused:
                waiter.error = refused
            waiter.done = True
            waiter.notify()


class Outlet(Consumer[T]):
    """A consumer of a `Throttle`: a `Shifter` that is safe for several threads and event loops.
    Shifting a value makes room for waiting ones."""

    def __init__(self, throttle: Throttle[T], shifter: Shifter[T]) -> None:
        self._throttle = throttle
        self._shifter = shifter

    def shift(self) -> T | Absent:
        """Take the next value: see `Shifter.shift`."""
        with self._throttle._lock:
            value = self._shifter.shift()
            self._throttle._admit()
            return value

    def peek(self) -> T | Absent:
        """The next value, without taking it: see `Shifter.peek`."""
        with self._throttle._lock:
            return self._shifter.peek()

    def shifter(self) -> Outlet[T]:
        """A new consumer with the same next value."""
        with self._throttle._lock:
            return Outlet(self._throttle, self._shifter.shifter())

    def destroy(self) -> None:
        """End this consumer. After the last consumer, the held values are kept for the next."""
        throttle = self._throttle
        with throttle._lock:
            if not self._shifter.destroyed:
                if len(throttle._queue._shifters) == 1:
                    throttle._placeholder = self._shifter.shifter()
                self._shifter.destroy()
                throttle._admit()

    @property
    def lag(self) -> int:
        """How far this consumer is behind: see `Shifter.lag`."""
        with self._throttle._lock:
            return self._shifter.lag

    async def __anext__(self) -> T:
        """The next value, awaited. Stops at the end of the stream, and when the consumer is
        destroyed while it waits."""
        throttle = self._throttle
        while True:
            with throttle._lock:
                value = self.shift()
                if value is END:
                    raise StopAsyncIteration
                if value is EMPTY:
                    future = throttle._queue._wait()
            if not isinstance(value, Absent):
                return value
            try:
                await future
            finally:
                with throttle._lock:
                    throttle._queue._stop_waiting(future)
            if self._shifter.destroyed:
                raise StopAsyncIteration
