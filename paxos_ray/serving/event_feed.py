"""Stores recent object events and delivers them to watches.

A watch long-polls on the event loop that received the call, which saves two thread switches. It
uses a separate thread if it has much to search or did not arrive on a loop.
"""

import asyncio
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import accumulate

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import begins_epoch
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.replica.event_buffer import (
    AHEAD,
    AVAILABLE,
    EventRing,
    FoundEvents,
    Keys,
    matches,
)
from paxos_ray.retry import Deadline
from paxos_ray.wire.messages import EventRequest

WATCH_GROUP = "watches"
"""The Ray concurrency group for watch calls."""

WATCH_THREADS = 64
"""How many calls can wait in threads concurrently. Each watching process makes one."""

MAX_ANSWER_BYTES = 1 << 20
"""Maximum bytes of events per call. A single larger entry is still returned in full."""

MAX_LOOP_BACKLOG_BYTES = 1 << 16
"""A call that is further behind than this would block an event loop for too long."""

CROWD_THRESHOLD = 56
CROWDED_WAIT_S = 0.25
"""When more than `CROWD_THRESHOLD` calls are waiting, a new one keeps its thread for only
`CROWDED_WAIT_S` seconds, so that queued calls get one."""

MAX_MATCHED_EVENTS = 256
"""An entry with more events than this wakes all watches on their objects, regardless of key."""

type _Deliver = Callable[[Position, Sequence[Event] | None], None]


class _Waiter:
    """A waiting call. `woken` is set initially and whenever it must search for events."""

    def __init__(self, on_wake: Callable[[], object] = bool) -> None:
        self._on_wake = on_wake
        self.woken = threading.Event()
        self.woken.set()
        self.must_return = False
        self._idle_until = NOTHING

    def wake(self, top: Position) -> None:
        """Wake the call: there may be events for it after the position `top`."""
        if not self.woken.is_set():
            self._idle_until = top
            self.woken.set()
            self._on_wake()

    def begin_search(self, top: Position) -> Position:
        """Record the start of a search, where `top` is the last position.

        Returns the position up to which no events have matched since the previous search. That
        range does not need to be searched, so nothing is missed even if it has since been dropped.
        """
        idle_until = self._idle_until if self.woken.is_set() else top
        self.woken.clear()
        return idle_until


class EventFeed:
    """The latest events, up to `limit` bytes. One thread appends, and others wait for events."""

    def __init__(self, limit: int) -> None:
        self.ring = EventRing(limit)
        """The events. Other code only reads the ring's attributes."""
        self._lock = threading.Lock()
        # Only one thread searches at a time. Otherwise, the thread that applies entries would have
        # to wait for each of them to take its turn with the GIL. The loop must not queue with them.
        self._search_lock = threading.Lock()
        self._loop_lock = asyncio.Lock()  # one search per iteration, so that pulses get through
        self._waiters: dict[str, _Waiter] = {}
        self._subscriptions: dict[str, list[tuple[Keys | None, _Waiter]]] = {}  # keyed by object
        self._listeners: dict[str, dict[_Deliver, Keys]] = {}  # keyed by object
        self._is_closed = False

    def listen(self, object: str, keys: Keys, deliver: _Deliver) -> Callable[[], None]:
        """Subscribe to future events and return a function that unsubscribes.

        For each entry with matching events, `deliver` is called with the position and those events,
        or with None if events were lost. It is called with the lock held and must not block.
        Subscribe and unsubscribe from one thread only.
        """

        # Copy on write, because a finalizer in a forked child may never get the lock.
        def unsubscribe() -> None:
            others = self._listeners[object].copy()
            del others[deliver]
            if others:
                self._listeners[object] = others
            else:
                del self._listeners[object]

        self._listeners[object] = {**self._listeners.get(object, {}), deliver: keys}
        return unsubscribe

    def close(self) -> None:
        """Wake all waiting calls and prevent new ones from waiting."""
        with self._lock:
            self._is_closed = True
            for waiter in self._waiters.values():
                waiter.wake(self.ring.top)

    def restart(self, earliest: Position) -> None:
        """Drop all events and wake all waiting calls. The next entry follows `earliest`."""
        with self._lock:
            top = self.ring.top
            self.ring.restart(earliest)
            for waiter in self._waiters.values():
                waiter.wake(top)
            for listeners in self._listeners.copy().values():
                for deliver in listeners:
                    deliver(earliest, None)

    def append(self, position: Position, events: Sequence[Event]) -> None:
        """Add an entry's events and wake the calls waiting for them (see `MAX_MATCHED_EVENTS`).

        A watch cannot continue across a recovery or restore. Its reader may have seen the effects
        of lost entries, and no event reports that they were undone.
        """
        if begins_epoch(position):
            self.restart(position)
            return
        with self._lock:
            top = self.ring.top
            self.ring.append(position, events)
            if events and self._listeners:
                self._notify_listeners(position, events)
            if not self._subscriptions:
                return
            if position.government != top.government:
                # A new citizen has no earlier events. An idle watch must therefore learn its
                # position before a quick renewal removes the last citizen that has them.
                for waiter in self._waiters.values():
                    waiter.must_return = True
                    waiter.wake(top)
                return
            if len(events) > MAX_MATCHED_EVENTS or any(event.value is MISSED for event in events):
                for name in {event.object for event in events}:
                    for _, waiter in self._subscriptions.get(name, ()):
                        waiter.wake(top)
                return
            for event in events:
                for keys, waiter in self._subscriptions.get(event.object, ()):
                    if not waiter.woken.is_set() and (keys is None or matches(keys, event.key)):
                        waiter.wake(top)

    def _notify_listeners(self, position: Position, events: Sequence[Event]) -> None:
        matching: dict[_Deliver, list[Event]] = {}
        missed: set[_Deliver] = set()
        for event in events:
            for deliver, keys in self._listeners.get(event.object, {}).items():
                if event.value is MISSED:
                    missed.add(deliver)
                elif matches(keys, event.key):
                    matching.setdefault(deliver, []).append(event)
        for deliver in missed:
            matching.pop(deliver, None)
            deliver(position, None)
        for deliver, matched in matching.items():
            deliver(position, matched)

    def wait(
        self, watcher: str, requests: Sequence[EventRequest], limit_s: float
    ) -> tuple[FoundEvents, ...]:
        """Return the events for each request, waiting up to `limit_s` seconds if there are none.

        A new government also ends the wait. At most `MAX_ANSWER_BYTES` are returned in total, and
        earlier items in `requests` take priority.

        `watcher` identifies the watching process. A new call from the same process supersedes this
        one.
        """
        if len(self._waiters) >= CROWD_THRESHOLD:
            limit_s = min(limit_s, CROWDED_WAIT_S)
        waiter = _Waiter()
        with closing(self._searches(watcher, requests, limit_s, waiter)) as searches:
            while True:
                with self._search_lock:
                    if isinstance(outcome := next(searches), tuple):
                        return outcome
                waiter.woken.wait(outcome)

    def has_backlog(self, requests: Sequence[EventRequest]) -> bool:
        """Return whether these requests have too many events to search for `wait_in_loop`."""
        views = (self.ring.sight(request.since, request.object) for request in requests)
        totals = accumulate(group.weight for view in views for group in view.groups)
        with self._lock:
            return any(total > MAX_LOOP_BACKLOG_BYTES for total in totals)

    async def wait_in_loop(
        self, watcher: str, requests: Sequence[EventRequest], limit_s: float
    ) -> tuple[FoundEvents, ...]:
        """Wait for events as `wait` does, without a thread. All calls must use the same loop."""
        loop, is_due = asyncio.get_running_loop(), asyncio.Event()
        waiter = _Waiter(partial(loop.call_soon_threadsafe, is_due.set))
        with closing(self._searches(watcher, requests, limit_s, waiter)) as searches:
            while True:
                async with self._loop_lock:
                    await asyncio.sleep(0)
                    is_due.clear()
                    if isinstance(outcome := next(searches), tuple):
                        return outcome
                timer = loop.call_later(max(outcome, 0.001), is_due.set)  # uvloop counts whole ms
                await is_due.wait()
                timer.cancel()

    def _searches(
        self, watcher: str, requests: Sequence[EventRequest], limit_s: float, waiter: _Waiter
    ) -> Generator[float | tuple[FoundEvents, ...]]:
        """Yield how long to wait for `waiter` after each idle search, and finally the result."""
        found = self._search(requests)
        if not _is_idle(found) or limit_s <= 0:
            yield found
            return
        deadline = Deadline(limit_s)
        with self._subscribed(watcher, requests, waiter):
            while True:
                # Continue after the part that was already searched.
                requests = [
                    request._replace(since=f.upto)
                    for request, f in zip(requests, found, strict=True)
                ]
                found = self._search(requests, waiter)
                is_over = waiter.must_return or deadline.expired or self._is_closed
                yield found if is_over or not _is_idle(found) else deadline.left_s()

    def _search(
        self, requests: Sequence[EventRequest], waiter: _Waiter | None = None
    ) -> tuple[FoundEvents, ...]:
        with self._lock:
            idle_until = NOTHING if waiter is None else waiter.begin_search(self.ring.top)
            views = [
                self.ring.sight(
                    max(request.since, idle_until) if request.size else request.since,
                    request.object,
                )
                for request in requests
            ]
        found, left = [], MAX_ANSWER_BYTES
        for request, view in zip(requests, views, strict=True):
            picked = view.pick(request.key_filter, min(request.size, left))
            left = max(0, left - picked.weight)
            found.append(picked)
        return tuple(found)

    @contextmanager
    def _subscribed(
        self, watcher: str, requests: Sequence[EventRequest], waiter: _Waiter
    ) -> Iterator[None]:
        with self._lock:
            earlier = self._waiters.pop(watcher, None)
            if earlier is not None:
                earlier.must_return = True
                earlier.wake(self.ring.top)
            self._waiters[watcher] = waiter
            for request in requests:
                self._subscriptions.setdefault(request.object, []).append(
                    (request.key_filter, waiter)
                )
        try:
            yield
        finally:
            with self._lock:
                if self._waiters.get(watcher) is waiter:
                    del self._waiters[watcher]
                for name in {request.object for request in requests}:
                    left = [pair for pair in self._subscriptions[name] if pair[1] is not waiter]
                    if left:
                        self._subscriptions[name] = left
                    else:
                        del self._subscriptions[name]


def _is_idle(found: Sequence[FoundEvents]) -> bool:
    """Return whether there are no events or errors to report."""
    return not any(answer.events or answer.verdict not in (AVAILABLE, AHEAD) for answer in found)
