"""A queue that receives another item while it is being drained, to test for races."""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from paxos_ray.client.response import Response
from tests.support.soon import until


class Busy(deque[Any]):
    """A queue for testing race conditions.

    Once `armed` is set, the next `popleft` or `clear` first calls `comes`, which must add an item.
    `late` holds that call's return value.
    """

    def __init__(self, comes: Callable[[], Response[Any]]) -> None:
        super().__init__()
        self.armed = False
        self.late: Future[Response[Any]] = Future()
        self._comes = comes

    def popleft(self) -> Any:
        self._come()
        return super().popleft()

    def clear(self) -> None:
        self._come()
        super().clear()

    def _come(self) -> None:
        """Call `comes` in another thread, since this one holds a lock. Wait for the new item."""
        if self.armed:
            self.armed, before = False, len(self)
            threading.Thread(target=lambda: self.late.set_result(self._comes())).start()
            until(lambda: len(self) != before)
