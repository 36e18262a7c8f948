"""Watching an object: iterate over the events that it publishes."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.live_iterator import OWN, LiveIterator, Own, at_least_answer_time, limit_of
from paxos_ray.client.streams.event_buffer import Change, EventBuffer
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.replica.event_buffer import Keys, Prefix
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.machines.values.convert import converted
from paxos_ray.procession import EMPTY, Absent
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import InvalidArgument, IslandShutDown, TimedOut

if TYPE_CHECKING:
    from paxos_ray.client.streams.subscriptions import Subscription

AHEAD_BYTES = 1 << 20
"""The maximum bytes of events that are fetched ahead."""

START_TIMEOUT_S = 60.0
"""Default limit of the time that `watch` waits for its starting position, in seconds."""


def refuse_if_shut_down(client: Client) -> None:
    """Raise `IslandShutDown` if the client knows that its island was shut down. It does not
    wait."""
    error = client.closed_by
    if isinstance(error, IslandShutDown):
        raise error


class Watch(LiveIterator[Change]):
    """Iterates over the events that an object publishes, in the order of the log, each once.
    Created by the method `watch` of a handle.

    It works with `for` and `async for`, and continues when the government changes or a citizen is
    lost. It ends when it is closed or the island is shut down. Errors are raised after the events
    before them:

    - `EventsGone`: the reader was too slow, or began too early, and the next events were dropped.
      Or the island was recovered or restored, which may have undone earlier events.
    - `IslandShutDown`: the island was shut down before the watch began.
    - `InvalidArgument`: `after` is beyond the end of the log.
    - `TimedOut`: there was no event within `timeout_s`. You can continue afterwards.
    - `UnreadableValue`: the value in an event is not valid for the handle's `of`. You can continue
      with the next event.
    - `RayNotInitialised`: Ray was shut down in this process.

    Events published by calls whose answers this process has received are always returned, even with
    a `timeout_s` of 0.
    """

    def __init__(
        self,
        client: Client,
        object: str,
        keys: Keys | None,
        after: Position | None,
        timeout_s: Duration | None,
        ahead_bytes: int = AHEAD_BYTES,
        decode: Callable[[Change], Change] | None = None,
    ) -> None:
        refuse_nested_call(client.island)
        refuse_if_shut_down(client)
        self._buffer = EventBuffer(object, keys, after, ahead_bytes)
        super().__init__(self._buffer.notifier, timeout_s)
        self._client = client
        self._reader = client.events
        self._decode = decode
        self._started = False
        # An event loop cannot wait to ask for the end of the log. The last position this process
        # has seen comes before all later calls.
        self._seen_at_creation = client.seen
        # A watch that is garbage collected is closed.
        self._end = weakref.finalize(self, self._buffer.close)
        self._end.atexit = False  # see `program_end`

    def __repr__(self) -> str:
        return (
            f"Watch({self._buffer.object!r} of island {self._client.island!r}, at {self.position})"
        )

    def __reduce__(self) -> Any:
        raise TypeError("a watch cannot be pickled: pass the handle and watch.position instead")

    @property
    def position(self) -> Position | None:
        """All events up to this log position were returned. Pass it as `after` to continue from
        here with another watch. If only some events of a log entry were returned, all of them will
        be returned again. None until the starting position is known."""
        return self._buffer.position

    def next(self, timeout_s: Duration | Own | None = OWN) -> Change | None:
        """The next event, or None if the watch has ended. Waits at most `timeout_s` seconds (None:
        no limit; by default, the limit given to `watch`). Raises the errors of the watch, and
        `InvalidArgument`."""
        return self._next(timeout_s)

    async def anext(self, timeout_s: Duration | Own | None = OWN) -> Change | None:
        """Async version of `next`. Cancelling it loses no event."""
        return await self._next_async(timeout_s)

    def close(self) -> None:
        """Stop watching. Events that were fetched but not returned are dropped. Further calls do
        nothing."""
        self._end()
        self._reader.wake()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._buffer.closed

    def start(self, heard: Position | None = None) -> None:
        """Start to fetch events, unless that has begun; after the position `heard` if the watch has
        none yet."""
        if not self._started and not self._buffer.closed:
            self._started = True
            if heard is not None:
                self._buffer.begin(heard, trusted=False)
            self._reader.add(self._buffer)

    def stand(self, timeout_s: float | None) -> None:
        """Wait until the starting position is known. Raises the errors of the watch."""
        self._wait(self._poll_start, timeout_s)

    def _next(self, timeout_s: Duration | Own | None) -> Change | None:
        seen = self._client.seen
        try:
            return super()._next(timeout_s)
        except TimedOut:
            self._fetch_up_to(seen)
            change = self._wait(self._take_pending, at_least_answer_time(0))
            if change is None:
                raise
        return None if isinstance(change, Absent) else change

    async def _next_async(self, timeout_s: Duration | Own | None) -> Change | None:
        seen = self._client.seen
        try:
            return await super()._next_async(timeout_s)
        except TimedOut:
            self._fetch_up_to(seen)
            change = await self._wait_async(self._take_pending, at_least_answer_time(0))
            if change is None:
                raise
        return None if isinstance(change, Absent) else change

    def _fetch_up_to(self, seen: Position | None) -> None:
        """Before timing out, fetch the events that this process must see: those published before
        `seen`."""
        if seen is not None:
            self._buffer.want(seen)
        if self._buffer.behind:
            self._reader.wake()

    def _take_pending(self) -> Change | Absent | None:
        """The next event; None if there is none among those that must be returned by now."""
        change = self._take()
        return None if change is EMPTY and not self._buffer.behind else change

    def _take(self) -> Change | Absent:
        self.start(self._seen_at_creation)
        change = self._buffer.take()
        if self._decode is None or isinstance(change, Absent):
            return change
        return self._decode(change)

    def _poll_start(self) -> Absent | None:
        self.start()
        return self._buffer.poll_start()


class Watchable:
    """Base class of handles whose objects publish events."""

    __slots__ = ()

    _client: Client
    _object: str

    def watch(
        self,
        key: Any = None,
        *,
        keys: Iterable[Any] | None = None,
        after: Position | None = None,
        timeout_s: Duration | None = None,
        prefix: str | None = None,
    ) -> Watch:
        """Watch the events of this object, which need not exist yet: all, or only those with the
        key `key`, one of `keys`, or a text key that begins with `prefix`. At most one of these
        three can be given. Keys are compared as in Python. Events without a key are included if no
        key is given, or if `keys` contains None.

        The class docstring of a standard object lists its events. Objects of your classes publish
        theirs with `context().publish`. Example: `async for change in stock.watch("rope")`. If a
        class itself has a method called `watch`, call that with `call`.

        The watch starts after the log position `after`. Without `after` it starts now: it returns
        the events of all calls made after `watch` has returned, by any client, and none of those
        acknowledged before. For this it asks the island for the end of its log, and waits
        `timeout_s` seconds for the answer, but at least 5; without a limit, a minute.

        In a thread that runs an event loop it does not wait. It then starts at the last position
        this process has seen, so it may return some earlier events as well. If this process has
        seen none, the watch starts when it is first read. Use `async with` to wait and get an exact
        start.

        Raises `InvalidArgument`, `TimedOut`, `IslandShutDown`.
        """
        if after is not None and type(after) is not Position:
            raise InvalidArgument(f"after must be a Position, not {after!r}")
        wanted = _watched_keys(key, keys, prefix, self._encode_key)
        watch = Watch(
            self._client, self._object, wanted, after, timeout_s, decode=self._decode_change
        )
        if after is not None:
            watch.start()
        elif not in_event_loop():
            try:
                limit_s = (
                    START_TIMEOUT_S
                    if timeout_s is None
                    else at_least_answer_time(limit_of(timeout_s))
                )
                watch.stand(limit_s)
            except BaseException:
                watch.close()
                raise
        return watch

    def _encode_key(self, key: Any) -> Any:
        """The key by which the object publishes the events that the caller means."""
        return key

    def _decode_change(self, change: Change) -> Change:
        """An event as the caller gets it."""
        return change


def _watched_keys(
    key: Any, keys: Iterable[Any] | None, prefix: str | None, encode: Callable[[Any], Any]
) -> Keys | None:
    """The keys to watch; None for all. Raises `InvalidArgument`."""
    is_given = [option is not None for option in (key, keys, prefix)]
    if not any(is_given):
        return None
    if sum(is_given) > 1:
        raise InvalidArgument("watch takes only one of key, keys and prefix")
    if prefix is not None:
        text = native(prefix)
        if type(text) is not str:
            raise InvalidArgument(f"prefix must be a text, not {prefix!r}")
        return Prefix(text)
    if isinstance(keys, (str, bytes)):
        raise InvalidArgument(f"keys must be a collection of keys, not {keys!r}")
    try:
        wanted = tuple(
            converted(encode(one), "key")[0] for one in ((key,) if keys is None else keys)
        )
    except InvalidArguments as error:
        raise InvalidArgument(f"a key must be a plain value: {error}") from None
    try:
        return frozenset(wanted)
    except TypeError:  # some are not hashable
        return wanted


def follow_events(client: Client, object: str, keys: Keys) -> Watch | Subscription:
    """Follow an object's events in the clients' event loop. Events before this call may be left
    out, so read the state afterward."""
    if client.subscriptions is not None:
        return client.subscriptions.open(object, keys)
    return Watch(client, object, keys, client.seen, None)


keep_names(__name__)
