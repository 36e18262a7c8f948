"""Iterates over the events that an object publishes."""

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
"""The limit on prefetched events, in bytes."""

START_TIMEOUT_S = 60.0
"""How long `watch` waits for its starting position by default, in seconds."""


def refuse_if_shut_down(client: Client) -> None:
    """Raise `IslandShutDown` if the client already knows of a shutdown. Does not block."""
    error = client.closed_by
    if isinstance(error, IslandShutDown):
        raise error


class Watch(LiveIterator[Change]):
    """An iterator over an object's events, returned by a handle's `watch` method.

    It yields each event once, in log order, and supports `for` and `async for`. It continues across
    government changes and the loss of a citizen. It ends when it is closed or the island is shut
    down. An error is raised only after all earlier events have been returned.

    Once this process has received the response to a call, that call's events are always returned,
    even with a `timeout_s` of 0.

    Raises:
        EventsGone: The next events were dropped because the reader was too slow or started too far
            back. Also raised if the island was recovered or restored, which may have undone earlier
            events.
        IslandShutDown: The island was shut down before the watch started.
        InvalidArgument: `after` is beyond the end of the log.
        TimedOut: No event arrived within `timeout_s`. You can keep iterating.
        UnreadableValue: An event's value is invalid for the handle's `of` type. You can continue
            with the next event.
        RayNotInitialised: Ray was shut down in this process.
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
        # An event loop cannot block to look up the end of the log. The last position that this
        # process has seen precedes all later calls.
        self._seen_at_creation = client.seen
        # Close the watch when it is garbage collected.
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
        """The log position up to which all events have been returned.

        Pass it as `after` to resume from here in another watch. If only some of a log entry's
        events were returned, the new watch returns all of them again. The position is None until
        the starting position is known.
        """
        return self._buffer.position

    def next(self, timeout_s: Duration | Own | None = OWN) -> Change | None:
        """Return the next event, or None if the watch has ended.

        This method can also raise the errors listed for `Watch`.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `watch`.

        Raises:
            InvalidArgument: `timeout_s` is invalid.
        """
        return self._next(timeout_s)

    async def anext(self, timeout_s: Duration | Own | None = OWN) -> Change | None:
        """Async version of `next`. No event is lost if the call is cancelled.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `watch`.
        """
        return await self._next_async(timeout_s)

    def close(self) -> None:
        """Stop watching and discard prefetched events. Safe to call more than once."""
        self._end()
        self._reader.wake()

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._buffer.closed

    def start(self, heard: Position | None = None) -> None:
        """Start fetching events, unless the watch has already started.

        Args:
            heard: The position to start after, if the watch does not have one yet.
        """
        if not self._started and not self._buffer.closed:
            self._started = True
            if heard is not None:
                self._buffer.begin(heard, trusted=False)
            self._reader.add(self._buffer)

    def stand(self, timeout_s: float | None) -> None:
        """Wait until the starting position is known.

        This method can raise the errors listed for `Watch`.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever.
        """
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
        """Fetch the events published before `seen`, which must be returned before a timeout."""
        if seen is not None:
            self._buffer.want(seen)
        if self._buffer.behind:
            self._reader.wake()

    def _take_pending(self) -> Change | Absent | None:
        """Return the next event, or None if no event has to be returned yet."""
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
    """Base class for handles whose objects publish events."""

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
        """Watch this object's events. The object does not need to exist yet.

        For example: `async for change in stock.watch("rope")`. Each standard object lists its
        events in its class documentation. Your own classes publish events with `context().publish`.
        If your class has its own `watch` method, invoke it through `call`.

        By default, the watch returns all events. To filter them, pass at most one of `key`, `keys`
        and `prefix`. Keys are compared using Python equality.

        Args:
            key: Return only events with this key.
            keys: Return only events with one of these keys. Include None to match events that have
                no key.
            after: Start after this log position. By default, the watch starts now.
            timeout_s: Maximum time to wait for each event, in seconds. By default, waits forever.
            prefix: Return only events whose key is a string that starts with this prefix.

        Raises:
            InvalidArgument: An argument is invalid.
            TimedOut: The starting position could not be determined in time.
            IslandShutDown: The island was shut down.

        #### Starting position

        Without `after`, the watch returns the events from all calls that any client makes after
        `watch` returns, and none from calls that were acknowledged earlier. To guarantee this,
        `watch` asks the island for the end of its log. It waits up to `timeout_s` seconds for the
        response, but at least 5 seconds, or one minute if no timeout is given.

        In a thread that runs an event loop, `watch` does not block. The watch then starts at the
        last position that this process has seen, so it may also return some earlier events. If this
        process has not seen any position, the watch starts when it is first read. Use `async with`
        to wait for an exact starting position.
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
        """Convert a caller's key to the key under which the object publishes events."""
        return key

    def _decode_change(self, change: Change) -> Change:
        """Decode an event for the caller."""
        return change


def _watched_keys(
    key: Any, keys: Iterable[Any] | None, prefix: str | None, encode: Callable[[Any], Any]
) -> Keys | None:
    """Return the keys to watch, or None for all keys. Raises `InvalidArgument`."""
    is_given = [option is not None for option in (key, keys, prefix)]
    if not any(is_given):
        return None
    if sum(is_given) > 1:
        raise InvalidArgument("watch takes only one of key, keys and prefix")
    if prefix is not None:
        text = native(prefix)
        if type(text) is not str:
            raise InvalidArgument(f"prefix must be a string, not {prefix!r}")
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
    except TypeError:  # some keys are not hashable
        return wanted


def follow_events(client: Client, object: str, keys: Keys) -> Watch | Subscription:
    """Follow an object's events in the clients' event loop.

    Events from before this call may be missed, so read the state afterward.
    """
    if client.subscriptions is not None:
        return client.subscriptions.open(object, keys)
    return Watch(client, object, keys, client.seen, None)


keep_names(__name__)
