"""Buffers an attempt's output while the island is full (rule "steps wait for room")."""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable

from paxos_ray.client.waiting_writes import CHECK_INTERVAL_S


class WaitingOutput:
    """Passes pickled values to `report` in order when there is space. Thread-safe."""

    def __init__(
        self,
        report: Callable[[bytes], None],
        is_full: Callable[[], bool],
        is_over: Callable[[], bool],
    ) -> None:
        self._report = report
        self._is_full = is_full
        self._is_over = is_over
        self._lock = threading.RLock()  # a signal handler may emit
        self._payloads: deque[bytes] = deque()
        self._is_watched = False

    def add(self, payload: bytes) -> None:
        """Buffer a value. Call `pass_on` next."""
        self._payloads.append(payload)

    def pass_on(self, loop: asyncio.AbstractEventLoop | None) -> bool:
        """Report the buffered values, like `wait`.

        The steps' event loop must not block. When called from `loop`, this returns True immediately
        and the values are reported later.
        """
        if loop is None or not _is_running(loop):
            return self.wait()
        if not self._is_watched:
            self._watch(loop)
        return True

    def wait(self) -> bool:
        """Block until all values are reported. Returns False if the attempt ends first."""
        while not self.flush():
            if self._is_over():
                return False
            time.sleep(CHECK_INTERVAL_S)
        return True

    def is_waiting(self) -> bool:
        """Flush, and return whether any values remain that are still needed."""
        return not (self.flush() or self._is_over())

    def flush(self) -> bool:
        """Report values unless the island is full. Returns whether the buffer is empty."""
        with self._lock:
            while self._payloads and not self._is_full():
                self._report(self._payloads.popleft())
            return not self._payloads

    def _watch(self, loop: asyncio.AbstractEventLoop) -> None:
        self._is_watched = self.is_waiting()
        if self._is_watched:
            loop.call_later(CHECK_INTERVAL_S, self._watch, loop)


def _is_running(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False
