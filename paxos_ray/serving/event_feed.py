"""Stores the latest events of objects, and delivers them to watches. A watch waits in a long call,
on a separate thread, so it never blocks the citizen's other work."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.replica.event_buffer import (
    AHEAD,
    HELD,
    EventRing,
    FoundEvents,
    Keys,
    matches,
)
from paxos_ray.wire.messages import EventRequest

WATCH_GROUP = "watches"
"""The concurrency group of these calls."""

WATCH_THREADS = 64
"""How many calls can wait at a citizen at the same time. Each watching process makes one."""

BYTES = 1 << 20
"""How many bytes of events one call returns, at most. A single larger entry is returned whole."""

CROWD = 56
CROWDED_S = 0.25
"""When more than `CROWD` calls are waiting, a new one waits only `CROWDED_S` seconds, so that
queued calls get a thread."""


FEW = 256
"""If an entry has more events than this, all watches of their objects are woken, whatever their
keys."""


class _Waiter:
    """A waiting call. `called` is set when it must look for events; at first it is."""

    def __init__(self) -> None:
        self.called = threading.Event()
        self.called.set()
        self.superseded = False
        self._idle_until = NOTHING

    def call(self, top: Position) -> None:
        """Wake it: there may be events for it after the position `top`."""
        if not self.called.is_set():
            self._idle_until = top
            self.called.set()

    def look(self, top: Position) -> Position:
        """The call is looking for events now, and `top` is the last position. Returns the position
        up to which there were none for it since its last look. It need not search that part. So it
        misses nothing even if that part has been dropped meanwhile."""
        idle_until = self._idle_until if self.called.is_set() else top
        self.called.clear()
        return idle_until


class EventFeed:
    """The latest events, up to `limit` bytes. One thread appends, and others wait for events."""

    def __init__(self, limit: int) -> None:
        self.ring = EventRing(limit)
        """The events. Others only read its attributes."""
        self._lock = threading.Lock()
        # Only one waiting call searches at a time. If all did at once, the thread that applies
        # entries would have to wait until each of them has had the interpreter lock.
        self._picking = threading.Lock()
        self._waiters: dict[str, _Waiter] = {}
        self._minders: dict[str, list[tuple[Keys | None, _Waiter]]] = {}  # by object

    def restart(self, earliest: Position) -> None:
        """See `EventRing.restart`."""
        with self._lock:
            top = self.ring.top
            self.ring.restart(earliest)
            for waiter in self._waiters.values():
                waiter.call(top)

    def append(self, position: Position, events: Sequence[Event]) -> None:
        """Add the events of an entry, and wake the calls that wait for them. See `FEW`."""
        with self._lock:
            top = self.ring.top
            self.ring.append(position, events)
            if not self._minders:
                return
            if len(events) > FEW or any(event.value is MISSED for event in events):
                for name in {event.object for event in events}:
                    for _, waiter in self._minders.get(name, ()):
                        waiter.call(top)
                return
            for event in events:
                for keys, waiter in self._minders.get(event.object, ()):
                    if not waiter.called.is_set() and (keys is None or matches(keys, event.key)):
                        waiter.call(top)

    def wait(
        self, who: str, wants: Sequence[EventRequest], limit_s: float
    ) -> tuple[FoundEvents, ...]:
        """The events for each of the requests `wants`, at most `BYTES` in total. Earlier requests
        have priority. If there are none, waits for events, at most `limit_s` seconds.

        `who` identifies the watching process. A new call of the same process ends this one."""
        found = self._look(wants)
        if not _is_idle(found) or limit_s <= 0:
            return found
        with self._standing(who, wants) as waiter:
            if len(self._waiters) > CROWD:
                limit_s = min(limit_s, CROWDED_S)
            deadline = time.monotonic() + limit_s
            while True:
                # Continue after the part that was already searched.
                wants = [want._replace(since=f.upto) for want, f in zip(wants, found, strict=True)]
                found = self._look(wants, waiter)
                left_s = deadline - time.monotonic()
                if not _is_idle(found) or waiter.superseded or left_s <= 0:
                    return found
                waiter.called.wait(left_s)

    def _look(
        self, wants: Sequence[EventRequest], waiter: _Waiter | None = None
    ) -> tuple[FoundEvents, ...]:
        with self._lock:
            idle_until = NOTHING if waiter is None else waiter.look(self.ring.top)
            sights = [
                self.ring.sight(
                    max(want.since, idle_until) if want.size else want.since, want.object
                )
                for want in wants
            ]
        found, left = [], BYTES
        with self._picking:
            for want, sight in zip(wants, sights, strict=True):
                each = sight.pick(want.under, min(want.size, left))
                left = max(0, left - each.weight)
                found.append(each)
        return tuple(found)

    @contextmanager
    def _standing(self, who: str, wants: Sequence[EventRequest]) -> Iterator[_Waiter]:
        waiter = _Waiter()
        with self._lock:
            earlier = self._waiters.pop(who, None)
            if earlier is not None:
                earlier.superseded = True
                earlier.call(self.ring.top)
            self._waiters[who] = waiter
            for want in wants:
                self._minders.setdefault(want.object, []).append((want.under, waiter))
        try:
            yield waiter
        finally:
            with self._lock:
                if self._waiters.get(who) is waiter:
                    del self._waiters[who]
                for name in {want.object for want in wants}:
                    left = [each for each in self._minders[name] if each[1] is not waiter]
                    if left:
                        self._minders[name] = left
                    else:
                        del self._minders[name]


def _is_idle(found: Sequence[FoundEvents]) -> bool:
    """Whether there is nothing to return: no events, and no errors."""
    return not any(each.events or each.verdict not in (HELD, AHEAD) for each in found)
