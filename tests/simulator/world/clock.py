"""Virtual time: a queue of actions that are due at certain times."""

from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import Any


class VirtualClock:
    """A queue of actions ordered by virtual time, in whole milliseconds.

    Actions with the same time run in insertion order, so a run does not depend on how the heap
    breaks ties.
    """

    __slots__ = ("_order", "_queue", "now")

    def __init__(self) -> None:
        self._queue: list[tuple[int, int, Callable[..., object], tuple[Any, ...]]] = []
        self._order = 0
        self.now = 0

    def at(self, at_ms: int, action: Callable[..., object], *arguments: Any) -> None:
        """Run `action(*arguments)` at `at_ms`, or now if that has passed."""
        self._order += 1
        now = self.now
        heappush(self._queue, (at_ms if at_ms > now else now, self._order, action, arguments))

    def after(self, delay_ms: int, action: Callable[..., object], *arguments: Any) -> None:
        """Run `action(*arguments)` in `delay_ms`."""
        self._order += 1
        heappush(self._queue, (self.now + delay_ms, self._order, action, arguments))

    def run(self, until_ms: int) -> None:
        """Advance the clock to `until_ms`, running every action that comes due."""
        queue = self._queue
        while queue and queue[0][0] <= until_ms:
            self.now, _, action, arguments = heappop(queue)
            action(*arguments)
        self.now = max(self.now, until_ms)

    def upcoming(self) -> Iterator[tuple[Callable[..., object], tuple[Any, ...]]]:
        """Return the pending actions and their arguments, in no particular order."""
        return ((action, arguments) for _, _, action, arguments in self._queue)
