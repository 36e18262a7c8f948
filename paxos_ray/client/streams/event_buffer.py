"""The cursor of a watch, and the events in it."""

from __future__ import annotations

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
        """An alias of `position`."""
        return self.position


class EventBuffer(Cursor[Change]):
    """The cursor of one `Watch` of `object`, filled by an `EventReader`."""

    def __init__(
        self, object: str, keys: Keys | None, position: Position | None, limit: int
    ) -> None:
        super().__init__(position, limit)
        self.object = object
        self.keys = keys
        self._wanted = NOTHING  # see `want`

    def want(self, position: Position) -> None:
        """The watch now waits for all events up to this position."""
        with self._lock:
            self._wanted = max(self._wanted, position)

    @property
    def behind(self) -> bool:
        """Whether the watch waits for events up to a position that has not been reached yet."""
        return self.reached is None or self.reached < self._wanted

    def put(
        self, since: Position, events: Iterable[tuple[Position, int, Any, Any]], upto: Position
    ) -> None:
        """Add `events`: all events after `since` up to and including `upto`. Those that were added
        before are skipped. Does nothing if events would be missing in between, or none are new."""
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
