"""Merges watches that are on the same object and at the same position.

This way, thousands of clients waiting for a lock cost a citizen no more than one does.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from paxos_ray.client.streams.event_buffer import EventBuffer
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import FoundEvents, Prefix, matches
from paxos_ray.wire.messages import EventRequest


class WatchGroup:
    """Buffers that need events from the same object after the same position.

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
