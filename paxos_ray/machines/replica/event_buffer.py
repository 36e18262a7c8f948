"""A citizen's buffer of the latest events that objects have published, for watchers.

It follows from the log as applied. After installing a snapshot a citizen has no earlier events, and
says so. If an object has published more in one entry than the buffer holds, a *gap* remains;
readers of that object's events cannot get past it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.values.sizes import heft_of

AVAILABLE, GONE, AHEAD, ABSENT = "held", "gone", "ahead", "absent"
"""The verdicts of a ring on a position: it has all events after it; some of them were dropped; the
log is not applied up to it here; or there is no state here yet. Their values are sent."""

MAX_TRACKED_OBJECTS = 1_000
"""The number of objects for which a ring remembers up to where their events were dropped."""

EVENT_BYTES = 256
"""The approximate size of an event, without its key and value."""


class Prefix:
    """All text keys that begin with `text`. It can be passed to `matches` instead of a collection
    of keys."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key.startswith(self.text)


Keys = Collection[Any] | Prefix
"""The keys whose events are wanted."""


class FoundEvents(NamedTuple):
    """The events of an object after a position, if the verdict is `AVAILABLE`: all up to and
    including the entry `upto`, each as `(position, index, key, event)`, with `weight` bytes in
    total.

    For this object the ring can answer for any position from `earliest` on.
    """

    verdict: str
    events: tuple[tuple[Position, int, Any, Any], ...]
    upto: Position
    earliest: Position
    weight: int = 0


class EventBatch(NamedTuple):
    """The events of one object in one entry, with `weight` bytes. It is a `gap` if there were more
    than the ring holds."""

    position: Position
    object: str
    events: tuple[Event, ...]
    weight: int
    gap: bool = False


class Losses(NamedTuple):
    """Up to where a ring lacks events: of any object (`earliest`), of those in `by_object`, and of
    all `others`."""

    earliest: Position
    others: Position
    by_object: dict[str, Position]


class RingView(NamedTuple):
    """The events of an object after `since`, as they were in a ring whose last entry was `top`."""

    verdict: str
    since: Position
    earliest: Position
    top: Position
    groups: Sequence[EventBatch]

    def pick(self, keys: Keys | None, size: int) -> FoundEvents:
        """The events with one of `keys` (None: any): those of whole entries, until they have `size`
        bytes or more, or there is a gap. None are returned if `size` is 0."""
        since, earliest = self.since, self.earliest
        if self.verdict != AVAILABLE:
            return FoundEvents(self.verdict, (), since, earliest)
        events: list[tuple[Position, int, Any, Any]] = []
        weight, upto = 0, since
        for group in self.groups:
            if group.gap and upto == since:
                return FoundEvents(GONE, (), since, group.position)
            if group.gap or weight >= size:
                return FoundEvents(AVAILABLE, tuple(events), upto, earliest, weight)
            upto = group.position
            if keys is None:
                events += [(upto, event.index, event.key, event.value) for event in group.events]
                weight += group.weight
                continue
            for event in group.events:
                if matches(keys, event.key):
                    events.append((upto, event.index, event.key, event.value))
                    weight += event_size(event.key, event.value)
        return FoundEvents(AVAILABLE, tuple(events), self.top, earliest, weight)


class EventRing:
    """The latest events, of at most `limit` bytes in total."""

    def __init__(self, limit: int) -> None:
        self.weight = 0
        """The weight of the events, in bytes."""
        self.earliest = NOTHING
        """All events after this position are held, except where there are gaps."""
        self.top = NOTHING
        """The position up to which the log is applied."""
        self._limit = limit
        self._has_state = False
        self._clear(NOTHING)

    def _clear(self, earliest: Position) -> None:
        self._groups: deque[EventBatch] = deque()
        self._by_object: dict[str, deque[EventBatch]] = {}  # the same groups, by object
        # Up to where the events of each object were dropped, latest last; and those of all others.
        self._lost: dict[str, Position] = {}
        self._others_lost = earliest

    def restart(self, earliest: Position) -> None:
        """Drop everything. The next entry follows `earliest`."""
        self._clear(earliest)
        self.weight = 0
        self.earliest = self.top = earliest
        self._has_state = True

    def append(self, position: Position, events: Sequence[Event]) -> None:
        """Add the events of the next entry."""
        assert position > self.top, f"{position} after {self.top}"
        if events:
            by_object: dict[str, list[Event]] = {}
            for event in events:
                by_object.setdefault(event.object, []).append(event)
            for name, published in by_object.items():
                weight = self._size_of(published)
                if weight is None:
                    self._add(EventBatch(position, name, (), EVENT_BYTES, gap=True))
                else:
                    self._add(EventBatch(position, name, tuple(published), weight))
        self.top = position
        self._has_state = True

    def sight(self, since: Position, object: str) -> RingView:
        """The ring's events of an object after `since`. They can be searched later, and in any
        thread."""
        earliest = self._lost.get(object, self._others_lost)
        groups: list[EventBatch] = []
        verdict = AVAILABLE
        if not self._has_state:
            verdict = ABSENT
        elif since < earliest:
            verdict = GONE
        elif since > self.top:
            verdict = AHEAD
        else:
            for group in reversed(self._by_object.get(object, ())):
                if group.position <= since:
                    break
                groups.append(group)
            groups.reverse()
        return RingView(verdict, since, earliest, self.top, groups)

    def groups(self) -> tuple[EventBatch, ...]:
        """All events in the ring, in order."""
        return tuple(self._groups)

    def losses(self) -> Losses:
        """The positions up to which events were dropped."""
        return Losses(self.earliest, self._others_lost, dict(self._lost))

    def refill(self, losses: Losses, groups: Sequence[EventBatch]) -> None:
        """Take the `losses` and `groups` of a ring with the same `top`, as far as there is room."""
        self._clear(losses.others)
        self._lost.update(losses.by_object)
        self.weight, self.earliest = 0, losses.others
        for group in groups:
            self._add(group)
        self.earliest = max(self.earliest, losses.earliest)

    def _size_of(self, events: Sequence[Event]) -> int | None:
        """The size of these events in bytes; None if that is more than the ring holds."""
        weight = 0
        for event in events:
            if event.value is MISSED:
                return None
            weight += EVENT_BYTES + heft_of(event.key, self._limit)
            weight += heft_of(event.value, self._limit)
            if weight > self._limit:
                return None
        return weight

    def _add(self, group: EventBatch) -> None:
        self._groups.append(group)
        self._by_object.setdefault(group.object, deque()).append(group)
        self.weight += group.weight
        if group.gap:
            self.earliest = group.position
        while self.weight > self._limit:
            oldest = self._groups.popleft()
            of_object = self._by_object[oldest.object]
            of_object.popleft()
            if not of_object:
                del self._by_object[oldest.object]
            self.weight -= oldest.weight
            self.earliest = max(self.earliest, oldest.position)
            self._lost.pop(oldest.object, None)
            self._lost[oldest.object] = oldest.position
            if len(self._lost) > MAX_TRACKED_OBJECTS:
                lost = self._lost.pop(next(iter(self._lost)))
                self._others_lost = max(self._others_lost, lost)  # a scrub drops out of order


def event_size(key: Any, event: Any) -> int:
    """The approximate size of an event, in bytes."""
    return EVENT_BYTES + heft_of(key) + heft_of(event)


def matches(keys: Keys, key: Any) -> bool:
    """Whether `key` equals one of `keys`, or begins with the prefix."""
    if isinstance(keys, Prefix):
        return key in keys
    try:
        return key in keys
    except TypeError:  # the key cannot be hashed, and `keys` is a set
        return any(key == wanted for wanted in keys)
