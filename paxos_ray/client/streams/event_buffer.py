"""The buffer between a watch and the thread that fetches its events."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from paxos_ray.client.citizen_directory import TrimSearch
from paxos_ray.client.live_iterator import Notifier
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise
from paxos_ray.machines.replica.event_buffer import Keys, Prefix, event_size
from paxos_ray.procession import EMPTY, END, Absent
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, IslandShutDown


@formerly_promise
@dataclass(frozen=True, slots=True)
class Change:
    """An event that an object has published: the plain value `event`, with the key `key`.

    `position` is the log entry that caused it, and `index` the place of the operation in that
    entry. `index` is negative for events caused by a timer or an expired session.
    """

    position: Position
    index: int
    object: str
    key: Any
    event: Any

    @property
    def promise(self) -> Position:
        """The same as `position`."""
        return self.position


class EventBuffer:
    """Filled by an `EventReader` and emptied by one `Watch`, in different threads."""

    def __init__(
        self, object: str, keys: Keys | None, position: Position | None, limit: int
    ) -> None:
        self.calls = Notifier()
        self.object = object
        self.keys = keys
        self.reached = position
        """All events up to this position are in the buffer or were taken; None until the starting
        position is known."""
        self.trusted = position is None
        """Whether that position is known to be in the log."""
        self.citizen: str | None = None
        self.search = TrimSearch()  # for a citizen that has the next events
        self._wanted = NOTHING  # see `want`
        # Reentrant: the garbage collector may close the watch at any moment.
        self._lock = threading.RLock()
        self._changes: deque[Change] = deque()
        self._weight = 0
        self._limit = limit
        self._full = False
        self._over = False
        self.closed = False
        """Whether the watch was closed."""
        self._error: Exception | None = None
        self._given = position  # all events up to this position were taken

    # -- for the reader -----------------------------------------------------------------------

    @property
    def over(self) -> bool:
        """Whether no more events are needed."""
        return self._over or self.closed

    @property
    def room(self) -> int:
        """Free bytes. A full buffer has 0 until half of it was taken."""
        return 0 if self._full else max(0, self._limit - self._weight)

    @property
    def behind(self) -> bool:
        """Whether the watch waits for events up to a position that has not been reached yet."""
        return self.reached is None or self.reached < self._wanted

    def begin(self, position: Position, trusted: bool = True) -> None:
        """Set the starting position, unless it is known. It is `trusted` if the island has just
        named it."""
        with self._lock:
            if self.reached is None:
                self.reached = self._given = position
                self.trusted = trusted
        self.calls.ring()

    def check(self, top: Position) -> None:
        """The log ends at `top`: end the watch with an error if it was to start after that."""
        reached = self.reached
        if not self.trusted and reached is not None and reached > top:
            self.end(InvalidArgument(f"the log ends at {top}: {reached} is not in it"))
        self.trusted = True

    def put(
        self, since: Position, events: Iterable[tuple[Position, int, Any, Any]], upto: Position
    ) -> None:
        """Add `events`: all events after `since` up to and including `upto`. Those that were added
        before are skipped. Does nothing if events would be missing in between, or if none are new.

        Events outside the watched prefix are dropped: citizens of an earlier release do not know
        prefixes, and send all events of the object.
        """
        with self._lock:
            reached = self.reached
            if reached is None or not since <= reached < upto or self.over:
                return
            self.trusted = True
            prefix = self.keys if isinstance(self.keys, Prefix) else None
            for position, index, key, event in events:
                if position > reached and (prefix is None or key in prefix):
                    self._changes.append(Change(position, index, self.object, key, event))
                    self._weight += event_size(key, event)
            self.reached = upto
            self._full = self._weight >= self._limit
            new = bool(self._changes) or since < self._wanted <= upto
        if new:
            self.calls.ring()

    def end(self, error: Exception | None = None) -> None:
        """End the watch, with `error` if that is why. The shutdown of the island is the regular end
        of a watch, unless the island has never answered it."""
        with self._lock:
            if isinstance(error, IslandShutDown) and self.trusted and self.reached is not None:
                error = None
            self._error = self._error or error
            self._over = True
        self.calls.ring()

    # -- for the watch ------------------------------------------------------------------------

    def want(self, position: Position) -> None:
        """The watch now waits for all events up to this position."""
        with self._lock:
            self._wanted = max(self._wanted, position)

    def take(self) -> Change | Absent:
        """The next event. After the last one, raises the error that ended the watch."""
        with self._lock:
            if self.closed:
                return END
            if not self._changes:
                if self._error is not None:
                    raise self._error
                return END if self._over else EMPTY
            change = self._changes.popleft()
            self._weight -= event_size(change.key, change.event)
            if 2 * self._weight <= self._limit:
                self._full = False
            if not self._changes:
                self._given = self.reached
            elif self._changes[0].position != change.position:
                self._given = change.position
            return change

    def stand(self) -> Absent | None:
        """`EMPTY` until the starting position is known. Raises the error that prevents it."""
        with self._lock:
            if self._error is not None and not self._changes:
                raise self._error
            return EMPTY if self.reached is None and not self.over else None

    @property
    def position(self) -> Position | None:
        """All events up to this position were taken. Another watch can continue after it."""
        with self._lock:
            return self._given if self._changes or self.closed else self.reached

    def close(self) -> None:
        """Close the watch, and drop the events that were not taken."""
        with self._lock:
            self._given = self.position
            self.closed = True
            self._changes.clear()
            self._weight = 0
        self.calls.ring()


keep_names(__name__)
