"""A queue with backpressure that is safe for multiple threads and event loops."""

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from paxos_ray.procession.errors import Ended, ProcessionError, TimedOut
from paxos_ray.procession.heft import Heft
from paxos_ray.procession.node import EMPTY, END, Absent
from paxos_ray.procession.queue import BITS, Procession
from paxos_ray.procession.shifter import Consumer, Shifter
from paxos_ray.procession.waiting import wake
from paxos_ray.procession.wakeup import Wakeup


@dataclass(slots=True, eq=False)
class WaitingPush[T]:
    """A value waiting for capacity. Once `done`, it was pushed or rejected with `error`."""

    value: T
    weight: float
    notify: Callable[[], object]  # called when it is done
    done: bool = False
    error: Exception | None = None


class Throttle[T]:
    """A queue with backpressure, bounded by the total weight of its values.

    `enqueue` waits until the value fits within `limit` or the queue is empty. Waiting values are
    pushed in arrival order, whether they come from threads or tasks, so a light value never
    overtakes a heavy one.

    Values are held until all consumers (see `shifter`) have shifted them. While there are no
    consumers, values are kept for the next one. The queue is safe to use from any number of threads
    and event loops.

    Args:
        weigh: Returns a value's weight, which must be at least 0. See `Heft`.
        limit: The maximum total weight, which must be greater than 0.
        bits: The width of sequence numbers. Defaults to 32. See `Procession`.

    Raises:
        InvalidSetting: `limit` or `bits` has the wrong type or is out of range.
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
        """Append a value, blocking until there is capacity for it.

        Do not call this from an event loop's thread. Use `enqueue_async` there.

        Args:
            value: The value to append.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The timeout expired. The value was not pushed.
            Ended: The stream ended before or during the wait.
        """
        wakeup = Wakeup()
        waiter = self._enter(value, wakeup.set)
        if waiter is not None:
            wakeup.wait(timeout_s)
            self._raise_unless_pushed(waiter, timeout_s)

    async def enqueue_async(self, value: T, timeout_s: float | None = None) -> None:
        """Async version of `enqueue`.

        If the call is cancelled while waiting, the value is not pushed, unless the push happened
        just before the cancellation.

        Args:
            value: The value to append.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.

        Raises:
            TimedOut: The timeout expired. The value was not pushed.
            Ended: The stream ended before or during the wait.
        """
        import asyncio  # imported lazily so that thread-only programs do not load it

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
        """Create a consumer that receives the values pushed from now on.

        If there is no other consumer, it also receives the values that are already held.
        """
        with self._lock:
            if self._placeholder.destroyed:
                return Outlet(self, self._queue.shifter())
            outlet = Outlet(self, self._placeholder.shifter())
            self._placeholder.destroy()
            return outlet

    def end(self) -> None:
        """End the stream.

        Waiting `enqueue` calls raise `Ended`. Held values can still be shifted.
        """
        with self._lock:
            self._queue.end()
            self._admit()

    @property
    def heft(self) -> float:
        """The weight of the held values."""
        return self._heft.current

    @property
    def heft_peak(self) -> float:
        """The highest total weight held at one time."""
        return self._heft.peak

    @property
    def limit(self) -> float:
        """The maximum total weight that can be held."""
        return self._heft.limit

    @property
    def waiting(self) -> int:
        """The number of values waiting for capacity."""
        return len(self._waiting)

    def __len__(self) -> int:
        with self._lock:
            return len(self._queue)

    def _enter(self, value: T, notify: Callable[[], object]) -> WaitingPush[T] | None:
        """Push a value and return None, or queue it and return its waiter.

        The waiter calls `notify` when it is done.
        """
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
            raise TimedOut(
                f"no capacity became available within {timeout_s} s: the value was not pushed"
            )
        if waiter.error is not None:
            raise waiter.error

    def _withdraw(self, waiter: WaitingPush[T]) -> bool:
        """Withdraw the waiter's value unless it is done and return whether it is done.

        After a withdrawal, any values behind it that now fit are pushed.
        """
        with self._lock:
            if not waiter.done:
                self._waiting.remove(waiter)
                self._admit()
            return waiter.done

    def _admit(self) -> None:
        """Push waiting values in order while they fit. Reject them all if the stream ended."""
        waiting, heft = self._waiting, self._heft
        while waiting and (self._queue.ended or heft.fits(waiting[0].weight)):
            waiter = waiting.popleft()
            try:
                heft.push_weighed(waiter.value, waiter.weight)
            except ProcessionError as refused:
                waiter.error = refused
            waiter.done = True
            waiter.notify()


class Outlet[T](Consumer[T]):
    """A consumer of a `Throttle`.

    An outlet works like a `Shifter`, but is safe for multiple threads and event loops. Shifting a
    value frees capacity for waiting values.
    """

    def __init__(self, throttle: Throttle[T], shifter: Shifter[T]) -> None:
        self._throttle = throttle
        self._shifter = shifter

    def shift(self) -> T | Absent:
        """Consume and return the next value. See `Shifter.shift`."""
        with self._throttle._lock:
            value = self._shifter.shift()
            self._throttle._admit()
            return value

    def peek(self) -> T | Absent:
        """Return the next value without consuming it. See `Shifter.peek`."""
        with self._throttle._lock:
            return self._shifter.peek()

    def shifter(self) -> Outlet[T]:
        """Create another consumer at the same position."""
        with self._throttle._lock:
            return Outlet(self._throttle, self._shifter.shifter())

    def destroy(self) -> None:
        """Destroy this consumer.

        If it is the last one, the held values are kept for the next consumer.
        """
        throttle = self._throttle
        with throttle._lock:
            if not self._shifter.destroyed:
                if len(throttle._queue._shifters) == 1:
                    throttle._placeholder = self._shifter.shifter()
                self._shifter.destroy()
                throttle._admit()

    @property
    def lag(self) -> int:
        """How many values this consumer has not shifted yet. See `Shifter.lag`."""
        with self._throttle._lock:
            return self._shifter.lag

    async def __anext__(self) -> T:
        """Wait for the next value.

        Iteration stops when the stream ends or the consumer is destroyed while waiting.
        """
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
