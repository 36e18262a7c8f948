"""Limits the memory of a client's pending calls with large arguments.

One such call could use up all of the client's flow control capacity, and hold up its other calls
and its lease renewals. Large calls therefore wait for capacity of their own.
"""

import threading
from types import TracebackType
from typing import Any, Self

from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response

MAX_PENDING_BYTES = 1 << 30
"""The total size of a client's pending large calls to a group at which the next one waits."""


class LargeCallLimit(FlowControl):
    """The capacity for one group. A host has no limit: its calls may wait for each other."""

    def __init__(self, is_in_host: bool) -> None:
        super().__init__(MAX_PENDING_BYTES)
        if is_in_host:
            self.close()

    def reserve(self, size: int, patience_s: float | None) -> Reservation:
        """Wait for capacity. See `FlowControl.wait`."""
        has_entered = self.enter(size)
        if not has_entered:
            self.wait(size, patience_s)
        return Reservation(self, size)

    async def reserve_async(self, size: int, patience_s: float | None) -> Reservation:
        """Async version of `reserve`."""
        has_entered = self.enter(size)
        if not has_entered:
            await self.wait_async(size, patience_s)
        return Reservation(self, size)


class Reservation:
    """One call's capacity. As a context manager, it releases the capacity if its block fails."""

    def __init__(self, flow_control: FlowControl, size: int) -> None:
        self._flow_control = flow_control
        self._size = size
        self._once = threading.Lock()  # a response may run its callback twice

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: TracebackType | None) -> None:
        if error is not None:
            self._release()

    def until_answered(self, response: Response[Any]) -> Response[Any]:
        """Release the capacity when a response is done, and return the response."""
        if response.done():
            self._release()
        else:  # an outage also triggers the callback, so it checks again
            response.when_done(lambda: self.until_answered(response))
        return response

    def _release(self) -> None:
        is_first = self._once.acquire(blocking=False)
        if is_first:
            self._flow_control.leave(self._size, 1)
