"""Delivers the events of an embedded island directly to the clients' event loop.

A `Watch` needs a thread and a request for each long poll, and timers to detect a lost citizen.
Neither is necessary when the only citizen is in the same process. A subscription has no starting
position and no backpressure, so it suits only consumers that read the state after subscribing and
never fall behind: hosts, and waits for runs."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Protocol, Self

from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import Keys
from paxos_ray.wire.errors import EventsGone, TimedOut


class Feed(Protocol):
    """The part of `EventFeed` that subscriptions need."""

    def listen(
        self, object: str, keys: Keys, deliver: Callable[[Position, Sequence[Event] | None], None]
    ) -> Callable[[], None]:
        """See `EventFeed.listen`."""


class Subscriptions:
    """One client's subscriptions to an event feed. Use it on the event loop."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self.active: set[Subscription] = set()
        self.is_frozen = False
        """See `Client.freeze`."""
        self._is_closed = False

    def open(self, object: str, keys: Keys) -> Subscription:
        """Subscribe to an object's future events that match `keys`."""
        subscription = Subscription(self, object, keys)
        if self._is_closed:
            subscription.close()
        return subscription

    def close(self) -> None:
        """Close all current and future subscriptions."""
        self._is_closed = True
        for subscription in list(self.active):
            subscription.close()


class Subscription:
    """A stream of events for one consumer. It has the same methods as `Watch`."""

    def __init__(self, owner: Subscriptions, object: str, keys: Keys) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        self._events: deque[Event] = deque()
        self._missed_at: Position | None = None
        self._has_news = asyncio.Event()
        self._unsubscribe = owner.feed.listen(object, keys, self._deliver)
        owner.active.add(self)

    async def anext(self, timeout_s: float | None = None) -> Change | None:
        """Return the next event, or None once closed. Raises `TimedOut` and `EventsGone`."""
        while self in self._owner.active:
            if self._events:
                event = self._events.popleft()
                return Change(event.position, event.index, event.object, event.key, event.value)
            if self._missed_at is not None:
                raise EventsGone(self._missed_at, self._missed_at)
            self._has_news.clear()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._has_news.wait()
            except TimeoutError:
                raise TimedOut(f"no event within {timeout_s} s") from None
        return None

    def close(self) -> None:
        """Unsubscribe. Later calls do nothing."""
        if self in self._owner.active:
            self._owner.active.remove(self)
            self._unsubscribe()
            self._has_news.set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _deliver(self, position: Position, events: Sequence[Event] | None) -> None:
        """Hand events to the event loop. Called in the citizen's thread."""
        self._loop.call_soon_threadsafe(self._add, position, events, context=self._context)

    def _add(self, position: Position, events: Sequence[Event] | None) -> None:
        if self._owner.is_frozen or self._missed_at is not None:
            return
        if events is None:
            self._missed_at = position
        else:
            self._events.extend(events)
        self._has_news.set()
