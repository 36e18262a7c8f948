"""The large objects: a map, a queue, and a replicated class that holds a dict.

Each can be filled, read, emptied and made to reject a call.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Protocol

import paxos_ray

BATCH = 1_000  # how many items one call adds, if it can add several
PAGE = 1_000  # how many items one call reads
MANY = 20_000  # how many items one call of a user's method deletes
PEEKS = 20  # how many times to read a queue's first page, which is its only one
AHEAD = 64  # how many multi-item calls are in flight

Refused = Callable[[], Any]


class Kind(Protocol):
    """An object with many parts.

    All methods propagate the island's errors. `timeout_s` applies to each call.
    """

    def fill(self, parts: int, timeout_s: float) -> None:
        """Add `parts` parts."""

    def count(self, timeout_s: float) -> int:
        """Return the number of parts."""

    def pages(self, timeout_s: float) -> int:
        """Read the object page by page. Returns the number of parts that were read."""

    def whole(self, timeout_s: float) -> int:
        """Read everything in one call. Returns the number of parts."""

    def refuse(self) -> paxos_ray.Response[Any]:
        """Make a call that fails after it has changed something."""

    def empty(self, timeout_s: float) -> int:
        """Delete everything. Returns the number of parts."""


def _pipeline(calls: Iterator[paxos_ray.Response[Any]], ahead: int, timeout_s: float) -> None:
    """Make all calls, with at most `ahead` in flight."""
    waiting: deque[paxos_ray.Response[Any]] = deque()
    for response in calls:
        waiting.append(response)
        if len(waiting) > ahead:
            waiting.popleft().result(timeout_s)
    while waiting:
        waiting.popleft().result(timeout_s)


class LargeMap:
    """A map of short strings."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.map = island.map("large")

    def fill(self, parts: int, timeout_s: float) -> None:
        """See `Kind`."""

        def puts(first: int) -> list[tuple[Any, ...]]:
            last = min(first + BATCH, parts)
            return [("put", f"key {n:09}", f"value {n}") for n in range(first, last)]

        calls = (self.map.transaction.remote([], puts(n)) for n in range(0, parts, BATCH))
        _pipeline(calls, AHEAD, timeout_s)

    def count(self, timeout_s: float) -> int:
        """See `Kind`."""
        return int(self.map.count.remote().result(timeout_s))

    def pages(self, timeout_s: float) -> int:
        """See `Kind`."""
        read = 0
        cursor: str | None = ""
        while cursor is not None:
            items, cursor = self.map.range.remote(cursor, None, PAGE).result(timeout_s)
            read += len(items)
        return read

    def whole(self, timeout_s: float) -> int:
        """See `Kind`."""
        return len(self.map.range.remote().result(timeout_s)[0])

    def refuse(self) -> paxos_ray.Response[Any]:
        """Send a transaction whose last operation fails."""
        puts = [("put", f"key {n:09}", "never") for n in range(10)]
        return self.map.transaction.remote([], [*puts, ("increment", "key 000000020")])

    def empty(self, timeout_s: float) -> int:
        """See `Kind`."""
        return int(self.map.delete_prefix.remote("").result(timeout_s))


class LargeQueue:
    """A queue of short strings."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.queue = island.queue("large")

    def fill(self, parts: int, timeout_s: float) -> None:
        """See `Kind`."""
        calls = (self.queue.offer.remote(f"value {n}") for n in range(parts))
        _pipeline(calls, AHEAD * BATCH, timeout_s)

    def count(self, timeout_s: float) -> int:
        """See `Kind`."""
        return int(self.queue.size.remote().result(timeout_s))

    def pages(self, timeout_s: float) -> int:
        """Read the first page repeatedly: a queue has no others."""
        read = 0
        for _ in range(PEEKS):
            read = len(self.queue.peek.remote(PAGE).result(timeout_s))
        return read

    def whole(self, timeout_s: float) -> int:
        """See `Kind`."""
        return len(self.queue.peek.remote(1 << 40).result(timeout_s))

    def refuse(self) -> paxos_ray.Response[Any]:
        """Acknowledge an item that was never taken."""
        return self.queue.acknowledge.remote(1 << 40)

    def empty(self, timeout_s: float) -> int:
        """See `Kind`."""
        return int(self.queue.clear.remote().result(timeout_s))


@paxos_ray.replicated
class Shelf:
    """A dict of short strings."""

    def __init__(self) -> None:
        self.items: dict[int, str] = {}

    def fill(self, first: int, last: int) -> int:
        """Add the items from `first` up to but not including `last`."""
        for number in range(first, last):
            self.items[number] = f"value {number}"
        return len(self.items)

    @paxos_ray.query
    def count(self) -> int:
        """Return the number of items."""
        return len(self.items)

    @paxos_ray.query
    def page(self, first: int, last: int) -> list[str]:
        """Return the items from `first` up to but not including `last`."""
        return [self.items[number] for number in range(first, last) if number in self.items]

    @paxos_ray.query
    def whole(self) -> dict[int, str]:
        """Return all items."""
        return self.items

    def refuse(self) -> None:
        """Change something, and raise."""
        self.items[0] = "never"
        raise ValueError("refused")

    def drop(self, most: int) -> int:
        """Delete at most `most` items. Returns how many were deleted."""
        count = min(most, len(self.items))
        for _ in range(count):
            self.items.popitem()
        return count


class LargeObject:
    """An instance of a replicated class."""

    def __init__(self, island: paxos_ray.Island) -> None:
        self.shelf: Any = island.deploy("large", Shelf)

    def fill(self, parts: int, timeout_s: float) -> None:
        """See `Kind`."""
        calls = (self.shelf.fill.remote(n, min(n + BATCH, parts)) for n in range(0, parts, BATCH))
        _pipeline(calls, AHEAD, timeout_s)

    def count(self, timeout_s: float) -> int:
        """See `Kind`."""
        return int(self.shelf.count.remote().result(timeout_s))

    def pages(self, timeout_s: float) -> int:
        """See `Kind`."""
        read = 0
        while page := self.shelf.page.remote(read, read + PAGE).result(timeout_s):
            read += len(page)
        return read

    def whole(self, timeout_s: float) -> int:
        """See `Kind`."""
        return len(self.shelf.whole.remote().result(timeout_s))

    def refuse(self) -> paxos_ray.Response[Any]:
        """Call a method that changes the state and then raises."""
        response: paxos_ray.Response[Any] = self.shelf.refuse.remote()
        return response

    def empty(self, timeout_s: float) -> int:
        """Delete everything in several short calls, because a method blocks all other calls."""
        dropped = 0
        while count := int(self.shelf.drop.remote(MANY).result(timeout_s)):
            dropped += count
        return dropped


KINDS: dict[str, Callable[[paxos_ray.Island], Kind]] = {
    "map": LargeMap,
    "queue": LargeQueue,
    "class": LargeObject,
}
