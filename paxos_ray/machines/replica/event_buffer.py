"""A citizen's buffer of recently published events, which watchers read.

The buffer is derived from the applied log. After installing a snapshot, a citizen has no earlier
events and reports them as gone. If an object publishes more in one entry than the buffer can hold,
it leaves a *gap* that readers of that object's events cannot cross.
"""

from collections import deque
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.values.limits import heft_of

AVAILABLE, GONE, AHEAD, ABSENT = "held", "gone", "ahead", "absent"
"""A ring's verdicts on a position. These values are sent over the wire.

In order: all later events are available, some were dropped, this citizen has not applied the log
that far, or it has no state yet.
"""

MAX_TRACKED_OBJECTS = 1_000
"""The number of objects for which a ring tracks the position of the last dropped event."""

EVENT_BYTES = 256
"""The approximate size of an event, without its key and value."""


class Prefix:
    """Matches string keys that start with `text`. Pass it to `matches` as the keys."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key.startswith(self.text)


Keys = Collection[Any] | Prefix
"""The keys to select events by."""


class FoundEvents(NamedTuple):
    """An object's events after a position, if the verdict is `AVAILABLE`.

    Attributes:
        events: Each event as `(position, index, key, event)`.
        upto: The last entry covered (inclusive).
        earliest: The earliest position from which the ring can serve this object's events.
        weight: The total size of the events, in bytes.
    """

    verdict: str
    events: tuple[tuple[Position, int, Any, Any], ...]
    upto: Position
    earliest: Position
    weight: int = 0


class EventBatch(NamedTuple):
    """One object's events from one entry, totaling `weight` bytes.

    `gap` is true if they did not fit in the ring.
    """

    position: Position
    object: str
    events: tuple[Event, ...]
    weight: int
    gap: bool = False


class Losses(NamedTuple):
    """The positions up to which a ring is missing events.

    `earliest` covers any object, `by_object` covers specific objects, and `others` covers the rest.
    """

    earliest: Position
    others: Position
    by_object: dict[str, Position]


class RingView(NamedTuple):
    """An object's events after `since`, captured when the ring's last entry was `top`."""

    verdict: str
    since: Position
    earliest: Position
    top: Position
    groups: Sequence[EventBatch]

    def pick(self, keys: Keys | None, size: int) -> FoundEvents:
        """Select the events that match `keys`, or all events if it is None.

        Takes whole entries until it reaches `size` bytes or a gap. Returns no events if `size` is
        0.
        """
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
    """A ring buffer of the latest events, holding at most `limit` bytes."""

    def __init__(self, limit: int) -> None:
        self.weight = 0
        """The total size of the events, in bytes."""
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
        # The last dropped position for each tracked object (most recent last), and for all other
        # objects.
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
        """Return a view of an object's events after `since`, for any thread to search later."""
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
        """Return all events in the ring, in order."""
        return tuple(self._groups)

    def losses(self) -> Losses:
        """Return the positions up to which events were dropped."""
        return Losses(self.earliest, self._others_lost, dict(self._lost))

    def refill(self, losses: Losses, groups: Sequence[EventBatch]) -> None:
        """Load the `losses` and `groups` of a ring with the same `top`, as capacity allows."""
        self._clear(losses.others)
        self._lost.update(losses.by_object)
        self.weight, self.earliest = 0, losses.others
        for group in groups:
            self._add(group)
        self.earliest = max(self.earliest, losses.earliest)

    def _size_of(self, events: Sequence[Event]) -> int | None:
        """Return the size of the events in bytes, or None if they do not fit in the ring."""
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
    """Return the approximate size of an event, in bytes."""
    return EVENT_BYTES + heft_of(key) + heft_of(event)


def matches(keys: Keys, key: Any) -> bool:
    """Return whether `key` equals one of `keys` or starts with the prefix."""
    if isinstance(keys, Prefix):
        return key in keys
    try:
        return key in keys
    except TypeError:  # the key cannot be hashed, and `keys` is a set
        return any(key == wanted for wanted in keys)
