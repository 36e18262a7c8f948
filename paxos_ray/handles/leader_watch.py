"""Watches an election for changes of the leader."""

from __future__ import annotations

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
    """A leader of an election: its term and the value that it shows to observers."""

    term: int
    value: Any


class Observation(LiveIterator[Leader | None]):
    """Iterates over the leaders of an election: first the current one, then one item for each
    change. Each item is a `Leader`, or None if there is none. Created by `Election.observe`.

    It works with `for` and `async for`, and ends when it is closed. Changes come in the order of
    the log; a few from just before it began may be among them. A reader that falls too far behind
    skips changes and continues with the current leader. If there is no change within `timeout_s`
    seconds, it raises `TimedOut`, and you can continue afterwards. Also raises `IslandShutDown`.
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
        """Wait for the next change of the leader, and return the new one; the first call returns
        the current one at once. Waits at most `timeout_s` seconds (None: no limit; by default, the
        limit given to `observe`). Raises `TimedOut`, `InvalidArgument`, `IslandShutDown`."""
        return wait(self._advance(), self._limit(timeout_s))

    async def anext(self, timeout_s: Duration | Own | None = OWN) -> Leader | None:
        """Async version of `next`."""
        return await wait_async(self._advance(), self._limit(timeout_s))

    def close(self) -> None:
        """Stop observing. Further calls do nothing."""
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
                # The leader may have changed already though the event has not arrived yet.
                has_changed = (yield from self._query_leader()) != before
                if not has_changed:
                    raise
                continue
            self._leader = _leader_after(before, change.key, change.event)
            if self._leader != before:
                return self._leader

    def _start_watch(self) -> Steps[None]:
        """Ask for the current leader, and watch the changes since before that."""
        client = self._election.client
        if client.seen is None:
            yield from ask(self._ask_leader)
        seen = client.seen
        self._leader = yield from self._query_leader()
        self._watch = self._election.watch(after=seen)

    def _query_leader(self) -> Steps[Leader | None]:
        """The current leader."""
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
        """The first call of `next` finds out the starting position."""


def _leader_after(leader: Leader | None, key: Any, event: Any) -> Leader | None:
    """The leader after an event, given the leader before it. Events of earlier terms than the
    current leader's are ignored, since terms only rise."""
    if key is None:
        return None if event == RETIRED else leader
    event_name, term, value = event
    if leader is not None and term < leader.term:
        return leader
    if event_name in ("elected", "proclaimed"):
        return Leader(term, value)
    return None if leader is not None and term == leader.term else leader


keep_names(__name__)
