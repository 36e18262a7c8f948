"""The place of a watch or a log stream in the log, with a bounded buffer of items fetched ahead.

A reader in the clients' event loop fills it from one citizen at a time, and changes to another when
that one does not answer or has trimmed the next items. The user's thread or coroutine empties it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Generic, Protocol, TypeVar

from paxos_ray import real_time
from paxos_ray.client.live_iterator import Notifier
from paxos_ray.core.position import Position
from paxos_ray.procession import EMPTY, END, Absent
from paxos_ray.wire.errors import InvalidArgument, IslandShutDown

RETRY_DELAY_S = 0.02
MAX_RETRY_DELAY_S = 0.5
"""The back-off of a reader that no citizen serves."""

SEARCH_TIMEOUT_S = 5.0
"""How long a search for trimmed items waits for citizens that do not answer."""


class Positioned(Protocol):
    """An item of a cursor: an event or a log entry."""

    @property
    def position(self) -> Position:
        """The position of the item's log entry."""


T = TypeVar("T", bound=Positioned)


class Cursor(Generic[T]):
    """Starts after `position`, or at the end of the log, and buffers about `limit` bytes."""

    def __init__(self, position: Position | None, limit: int) -> None:
        self.reached = position
        """All items up to this position are in the buffer or were taken; None until the starting
        position is known."""
        self.trusted = position is None
        """Whether that position is known to be in the log."""
        self.citizen: str | None = None
        """The id of the citizen to read from; None while another must be chosen."""
        self.search = TrimSearch()
        self.size = 0
        """The bytes in the buffer."""
        self.closed = False
        """Whether the consumer has closed the cursor."""
        self.notifier = Notifier()
        """Wakes the consumer when there is an item, a starting position or an end."""
        self.on_room: Callable[[], None] = lambda: None
        """Wakes the reader when a full buffer has room again. Called in the consumer's thread."""
        # Reentrant: the garbage collector may close the cursor at any moment.
        self._lock = threading.RLock()
        self._items: deque[tuple[T, int]] = deque()  # each with its size
        self._limit = limit
        self._full = False
        self._ended = False
        self._error: Exception | None = None
        self._taken = position  # all items up to this position were taken

    # -- for the reader -----------------------------------------------------------------------

    @property
    def over(self) -> bool:
        """Whether no more items are needed."""
        return self._ended or self.closed

    @property
    def room(self) -> int:
        """The free bytes. A full buffer has none until half of it was taken."""
        return 0 if self._full else max(0, self._limit - self.size)

    def begin(self, position: Position, trusted: bool = True) -> None:
        """Set the starting position, unless it is known. It is `trusted` if the island has just
        named it."""
        with self._lock:
            if self.reached is None:
                self.reached = self._taken = position
                self.trusted = trusted
        self.notifier.notify()

    def check(self, top: Position) -> None:
        """The log ends at `top`: end with an error if the cursor was to start after that."""
        reached = self.reached
        if not self.trusted and reached is not None and reached > top:
            self.end(InvalidArgument(f"the log ends at {top}: {reached} is not in it"))
        self.trusted = True

    def offer(self, item: T, size: int) -> bool:
        """Add the only item of the next position, if it fits or the buffer is empty. Otherwise
        returns False, and `on_room` is called later."""
        with self._lock:
            if self._items and self.size + size > self._limit:
                self._full = True
                return False
            if not self.closed:
                self._append(item, size)
                self.reached = item.position
        self.notifier.notify()
        return True

    def _append(self, item: T, size: int) -> None:
        self._items.append((item, size))
        self.size += size

    def end(self, error: Exception | None = None) -> None:
        """End the iteration after the buffered items, with `error` if that is the reason. The
        shutdown of the island is the regular end, unless the island has never answered."""
        with self._lock:
            if isinstance(error, IslandShutDown) and self.trusted and self.reached is not None:
                error = None
            self._error = self._error or error
            self._ended = True
        self.notifier.notify()

    # -- for the consumer ---------------------------------------------------------------------

    def take(self) -> T | Absent:
        """The next item. After the last one, raises the error that ended the iteration."""
        with self._lock:
            items = self._items
            if self.closed:
                return END
            if not items:
                if self._error is not None:
                    raise self._error.with_traceback(None)
                return END if self._ended else EMPTY
            item, size = items.popleft()
            self.size -= size
            if not items:
                self._taken = self.reached
            elif items[0][0].position != item.position:
                self._taken = item.position
            if self._full and 2 * self.size <= self._limit:
                self._full = False
                self.on_room()
            return item

    def poll_start(self) -> Absent | None:
        """`EMPTY` until the starting position is known. Raises the error that prevents it."""
        with self._lock:
            if self._error is not None and not self._items:
                raise self._error.with_traceback(None)
            return EMPTY if self.reached is None and not self.over else None

    @property
    def position(self) -> Position | None:
        """All items up to this position were taken. Another cursor can continue after it."""
        with self._lock:
            return self._taken if self._items or self.closed else self.reached

    def close(self) -> None:
        """Close the cursor, and drop the items that were not taken."""
        with self._lock:
            self._taken = self.position
            self.closed = True
            self._items.clear()
            self.size = 0
        self.notifier.notify()


class TrimSearch:
    """A search for a citizen that still has the next items, after one has trimmed them."""

    def __init__(self) -> None:
        self._earliest: dict[str, Position] = {}  # id -> the earliest position it can continue from
        self._began = 0.0

    @property
    def active(self) -> bool:
        """Whether a search is in progress."""
        return bool(self._earliest)

    @property
    def earliest(self) -> Position:
        """The earliest position from which any citizen asked so far can continue."""
        return min(self._earliest.values())

    def trimmed(self, id: str, earliest: Position) -> None:
        """The citizen `id` has trimmed the items, and can only continue from `earliest`."""
        if not self._earliest:
            self._began = real_time.monotonic()
        self._earliest[id] = earliest

    def found(self) -> None:
        """End the search."""
        self._earliest.clear()

    def candidates(self, ids: Iterable[str]) -> list[str]:
        """The citizens among `ids` that are not known to have trimmed the items."""
        return [id for id in ids if id not in self._earliest]

    def exhausted(self, all_ids: Sequence[str]) -> bool:
        """Whether to give up: all citizens have trimmed the items, or some have not answered for
        long. `all_ids` is empty if the citizens cannot be listed now."""
        if all_ids and not self.candidates(all_ids):
            return True
        return real_time.monotonic() - self._began > SEARCH_TIMEOUT_S
