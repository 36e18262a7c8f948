"""The log position of a watch or log stream, with a bounded prefetch buffer.

A reader on the clients' event loop fills the buffer from one citizen at a time, and switches to
another if that citizen stops responding or has trimmed the next items. The user's thread or
coroutine drains the buffer.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from paxos_ray.client.live_iterator import Notifier
from paxos_ray.core.position import Position
from paxos_ray.procession import EMPTY, END, Absent
from paxos_ray.system import real_time
from paxos_ray.wire.errors import InvalidArgument, IslandShutDown

RETRY_DELAY_S = 0.02
MAX_RETRY_DELAY_S = 0.5
"""The backoff range for a reader that no citizen is serving."""

SEARCH_TIMEOUT_S = 5.0
"""How long a search for trimmed items waits for unresponsive citizens."""


class Positioned(Protocol):
    """An item in a cursor: an event or a log entry."""

    @property
    def position(self) -> Position:
        """The position of the item's log entry."""


class Cursor[T: Positioned]:
    """A position in the log, with a buffer of about `limit` bytes.

    The cursor starts after `position`, or at the end of the log if that is None.
    """

    def __init__(self, position: Position | None, limit: int) -> None:
        self.reached = position
        """The position up to which all items have been buffered or consumed.

        None until the starting position is known.
        """
        self.trusted = position is None
        """Whether `reached` is known to be in the log."""
        self.citizen: str | None = None
        """The ID of the citizen to read from, or None if one must be chosen."""
        self.search = TrimSearch()
        self.size = 0
        """The number of buffered bytes."""
        self.closed = False
        """Whether the consumer has closed the cursor."""
        self.notifier = Notifier()
        """Wakes the consumer when an item arrives, the start is known or the iteration ends."""
        self.on_room: Callable[[], None] = lambda: None
        """Wakes the reader when a full buffer has space again. Called in the consumer's thread."""
        # Reentrant: the garbage collector may close the cursor at any moment.
        self._lock = threading.RLock()
        self._items: deque[tuple[T, int]] = deque()  # each with its size
        self._limit = limit
        self._full = False
        self._ended = False
        self._error: Exception | None = None
        self._taken = position  # all items up to this position have been consumed

    # -- for the reader -----------------------------------------------------------------------

    @property
    def over(self) -> bool:
        """Whether no more items are needed."""
        return self._ended or self.closed

    @property
    def room(self) -> int:
        """The free space in bytes. A full buffer reports none until it is half drained."""
        return 0 if self._full else max(0, self._limit - self.size)

    def begin(self, position: Position, trusted: bool = True) -> None:
        """Set the starting position, unless it is already known.

        `trusted` means that the island has just reported this position.
        """
        with self._lock:
            if self.reached is None:
                self.reached = self._taken = position
                self.trusted = trusted
        self.notifier.notify()

    def check(self, top: Position) -> None:
        """Fail the cursor if its starting position is beyond `top`, the end of the log."""
        reached = self.reached
        if not self.trusted and reached is not None and reached > top:
            self.end(InvalidArgument(f"the log ends at {top}: {reached} is not in it"))
        self.trusted = True

    def offer(self, item: T, size: int) -> bool:
        """Add the next position's only item, if it fits or the buffer is empty.

        Otherwise, returns False, and `on_room` is called later.
        """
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
        """End the iteration after the buffered items, raising `error` if one is given.

        An island shutdown ends the iteration normally, unless the island never responded.
        """
        with self._lock:
            if isinstance(error, IslandShutDown) and self.trusted and self.reached is not None:
                error = None
            self._error = self._error or error
            self._ended = True
        self.notifier.notify()

    # -- for the consumer ---------------------------------------------------------------------

    def take(self) -> T | Absent:
        """Return the next item. After the last one, raise any error that ended the iteration."""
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
        """Return `EMPTY` until the starting position is known, or raise if it never will be."""
        with self._lock:
            if self._error is not None and not self._items:
                raise self._error.with_traceback(None)
            return EMPTY if self.reached is None and not self.over else None

    @property
    def position(self) -> Position | None:
        """The position up to which all items were consumed. Another cursor can resume after it."""
        with self._lock:
            return self._taken if self._items or self.closed else self.reached

    def close(self) -> None:
        """Close the cursor and discard any unconsumed items."""
        with self._lock:
            self._taken = self.position
            self.closed = True
            self._items.clear()
            self.size = 0
        self.notifier.notify()


class TrimSearch:
    """A search for a citizen that still has the next items, after one has trimmed them."""

    def __init__(self) -> None:
        self._earliest: dict[str, Position] = {}  # citizen ID -> earliest resume position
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
        """Record that a citizen has trimmed the items and can only resume from `earliest`."""
        if not self._earliest:
            self._began = real_time.monotonic()
        self._earliest[id] = earliest

    def found(self) -> None:
        """End the search."""
        self._earliest.clear()

    def candidates(self, ids: Iterable[str]) -> list[str]:
        """Return the citizens in `ids` that are not known to have trimmed the items."""
        return [id for id in ids if id not in self._earliest]

    def exhausted(self, all_ids: Sequence[str]) -> bool:
        """Return whether to give up the search.

        The search fails once every citizen has trimmed the items, or some have been unresponsive
        for too long. `all_ids` is empty if the citizens cannot be listed right now.
        """
        if all_ids and not self.candidates(all_ids):
            return True
        return real_time.monotonic() - self._began > SEARCH_TIMEOUT_S
