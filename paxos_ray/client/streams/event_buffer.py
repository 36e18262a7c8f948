"""A watch's cursor and the events that it buffers."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from paxos_ray.client.streams.cursor import Cursor
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise
from paxos_ray.machines.replica.event_buffer import Keys, event_size
from paxos_ray.released_names import keep_names


@formerly_promise
@dataclass(frozen=True, slots=True)
class Change:
    """An event published by an object.

    Attributes:
        position: The position of the log entry that caused the event.
        index: The index of the operation within that entry. Negative for events caused by a timer
            or an expired session.
        object: The name of the object that published the event.
        key: The event's key.
        event: The event itself, a plain value.
    """

    position: Position
    index: int
    object: str
    key: Any
    event: Any

    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position


class EventBuffer(Cursor[Change]):
    """The cursor for one `Watch` on an object. An `EventReader` fills it."""

    def __init__(
        self, object: str, keys: Keys | None, position: Position | None, limit: int
    ) -> None:
        super().__init__(position, limit)
        self.object = object
        self.keys = keys
        self._wanted = NOTHING  # see `want`

    def want(self, position: Position) -> None:
        """Record that the watch is waiting for all events up to `position`."""
        with self._lock:
            self._wanted = max(self._wanted, position)

    @property
    def behind(self) -> bool:
        """Whether the watch is waiting for a position that has not been reached yet."""
        return self.reached is None or self.reached < self._wanted

    def put(
        self, since: Position, events: Iterable[tuple[Position, int, Any, Any]], upto: Position
    ) -> None:
        """Add `events`, which are all the events after `since`, up to and including `upto`.

        Skips events that were already added. Does nothing if this would leave a gap or none of the
        events are new.
        """
        with self._lock:
            reached = self.reached
            if reached is None or not since <= reached < upto or self.over:
                return
            self.trusted = True
            for position, index, key, event in events:
                if position > reached:
                    change = Change(position, index, self.object, key, event)
                    self._append(change, event_size(key, event))
            self.reached = upto
            self._full = self.size >= self._limit
            has_news = bool(self._items) or since < self._wanted <= upto
        if has_news:
            self.notifier.notify()


keep_names(__name__)
