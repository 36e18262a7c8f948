"""Watches an election for leader changes."""

from typing import Any, NamedTuple

from paxos_ray.client.live_iterator import OWN, LiveIterator, Notifier, Own
from paxos_ray.handles.standard import StandardCall, StandardObject
from paxos_ray.handles.steps import Steps, ask, next_change, wait, wait_async
from paxos_ray.handles.watch import Watch, refuse_if_shut_down
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import EventsGone, IslandShutDown, NoQuorum, TimedOut


class Leader(NamedTuple):
    """The leader of an election.

    Attributes:
        term: The leader's term.
        value: The value that the leader shows to observers.
    """

    term: int
    value: Any


class Observation(LiveIterator[Leader | None]):
    """An iterator over an election's leaders, returned by `Election.observe`.

    It yields the current leader first, then one item per change. Each item is a `Leader`, or None
    if there is no leader. It supports `for` and `async for`, and ends when it is closed.

    Changes arrive in log order and may include a few from just before the iterator started. A
    reader that falls too far behind skips ahead to the current leader.

    Raises:
        TimedOut: Nothing changed within `timeout_s` seconds. You can keep iterating.
        IslandShutDown: The island was shut down.
    """

    def __init__(
        self, election: StandardObject, leader: StandardCall[[], Any], timeout_s: Duration | None
    ) -> None:
        super().__init__(Notifier(), timeout_s)
        refuse_if_shut_down(election.client)
        self._election = election
        self._ask_leader = leader
        self._watch: Watch | None = None
        self._leader: Leader | None = None
        self._closed = False

    def next(self, timeout_s: Duration | Own | None = OWN) -> Leader | None:
        """Wait for the leader to change and return the new leader.

        The first call returns the current leader immediately.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `observe`.

        Raises:
            TimedOut: The leader did not change in time.
            InvalidArgument: `timeout_s` is invalid.
            IslandShutDown: The island was shut down.
        """
        return wait(self._advance(), self._limit(timeout_s))

    async def anext(self, timeout_s: Duration | Own | None = OWN) -> Leader | None:
        """Async version of `next`.

        Args:
            timeout_s: Maximum time to wait, in seconds, or None to wait forever. Defaults to the
                timeout passed to `observe`.
        """
        return await wait_async(self._advance(), self._limit(timeout_s))

    def close(self) -> None:
        """Stop observing. Safe to call more than once."""
        self._closed = True
        self._close_watch()

    def _close_watch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()

    def _advance(self) -> Steps[Leader | None]:
        has_changed = False
        while True:
            watch, before = self._watch, self._leader
            if watch is None:
                yield from self._start_watch()
                return self._leader
            try:
                change = yield from next_change(watch, on_its_way=has_changed)
            except EventsGone:
                self._close_watch()
                continue
            except TimedOut as error:
                if has_changed or isinstance(error, NoQuorum):
                    raise
                # The leader may already have changed even though the event has not arrived yet.
                has_changed = (yield from self._query_leader()) != before
                if not has_changed:
                    raise
                continue
            self._leader = _leader_after(before, change.key, change.event)
            if self._leader != before:
                return self._leader

    def _start_watch(self) -> Steps[None]:
        """Query the current leader and start a watch from a position before the query."""
        client = self._election.client
        if client.seen is None:
            yield from ask(self._ask_leader)
        seen = client.seen
        self._leader = yield from self._query_leader()
        self._watch = self._election.watch(after=seen)

    def _query_leader(self) -> Steps[Leader | None]:
        """Return the current leader."""
        result = yield from ask(self._ask_leader)
        return None if result is None else Leader(result[0], result[1])

    def __next__(self) -> Leader | None:
        try:
            if not self._closed:
                return self.next()
        except IslandShutDown:
            if not self._closed:
                raise
        raise StopIteration

    async def __anext__(self) -> Leader | None:
        try:
            if not self._closed:
                return await self.anext()
        except IslandShutDown:
            if not self._closed:
                raise
        raise StopAsyncIteration

    def _poll_start(self) -> None:
        """Do nothing, since the first call to `next` determines the starting position."""


def _leader_after(leader: Leader | None, key: Any, event: Any) -> Leader | None:
    """Return the leader after an event, given the previous leader.

    Terms only increase, so events from terms before the current leader's are ignored.
    """
    if key is None:
        return None if event == RETIRED else leader
    event_name, term, value = event
    if leader is not None and term < leader.term:
        return leader
    if event_name in ("elected", "proclaimed"):
        return Leader(term, value)
    return None if leader is not None and term == leader.term else leader


keep_names(__name__)
