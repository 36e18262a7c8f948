"""A watch's cursor and the events that it buffers."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from paxos_ray.client.streams.cursor import Cursor
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import FoundEvents, Keys, Prefix, event_size, matches
from paxos_ray.released_names import keep_names
from paxos_ray.wire.messages import EventRequest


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


class WatchGroup:
    """Buffers that need events from the same object after the same position.

    They share a request, so thousands of waiters for a lock cost a citizen no more than one does.
    If there are several, they either all filter by a set of keys or all need every event.
    """

    def __init__(self, buffer: EventBuffer) -> None:
        self.buffers = [buffer]
        self.since: Position = buffer.reached or NOTHING

    def request(self) -> EventRequest:
        """Build a request for every event that any of the buffers needs."""
        buffer, keys = self.buffers[0], self.buffers[0].keys
        room = min(member.room for member in self.buffers)
        if isinstance(keys, Prefix):
            return EventRequest(self.since, buffer.object, None, room, keys.text)
        if isinstance(keys, frozenset):
            keys = keys.union(*(member.keys for member in self.buffers))  # type: ignore[arg-type]
        return EventRequest(self.since, buffer.object, keys, room)

    def put(self, found: FoundEvents) -> None:
        """Distribute the events to the matching buffers, and advance all buffers."""
        if len(self.buffers) == 1:
            self.buffers[0].put(self.since, found.events, found.upto)
            return
        for_all = found.events if self.buffers[0].keys is None else ()
        events = self._split_by_buffer(found.events) if found.events and not for_all else {}
        for buffer in self.buffers:
            buffer.put(self.since, events.get(buffer, for_all), found.upto)

    def _split_by_buffer(
        self, events: Sequence[tuple[Position, int, Any, Any]]
    ) -> dict[EventBuffer, list[Any]]:
        """Return the matching events for each buffer."""
        by_key: dict[Any, list[EventBuffer]] = {}
        for buffer in self.buffers:
            assert isinstance(buffer.keys, frozenset)
            for key in buffer.keys:
                by_key.setdefault(key, []).append(buffer)
        by_buffer: dict[EventBuffer, list[Any]] = {}
        for event in events:
            try:
                buffers = by_key.get(event[2], ())
            except TypeError:  # the key is not hashable, but may equal one that is
                buffers = [
                    b for b in self.buffers if b.keys is not None and matches(b.keys, event[2])
                ]
            for buffer in buffers:
                by_buffer.setdefault(buffer, []).append(event)
        return by_buffer


def group_buffers(buffers: Iterable[EventBuffer]) -> list[WatchGroup]:
    """Partition buffers into as few groups as possible, ordered by each group's first buffer."""
    groups: dict[object, WatchGroup] = {}
    for buffer in buffers:
        group_key: object = buffer  # by default, a buffer gets its own group
        if isinstance(buffer.keys, frozenset | None):
            group_key = buffer.object, buffer.reached, buffer.keys is None
        if group_key in groups:
            groups[group_key].buffers.append(buffer)
        else:
            groups[group_key] = WatchGroup(buffer)
    return list(groups.values())


keep_names(__name__)
