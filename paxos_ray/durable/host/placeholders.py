"""Keeps a caller's messages behind its earlier calls, which the store does not have.

A caller posts a message before its calls to that actor are answered only after a *placeholder*: a
message that names the last of those calls. A new host reads the messages before it gets the calls
again. So the actor stops at the placeholder until they have arrived, and takes them first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from paxos_ray.durable.data.protocol import BARRIER, Placeholder
from paxos_ray.durable.host.slots import Actor, Slot, Stream, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.schema.answers import RepliesPage
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER


def is_placeholder(turn: Turn) -> bool:
    """Whether a turn is the message that stands for earlier calls."""
    return turn.method == BARRIER and turn.stream is None


class Placeholders:
    """The actors that wait at a placeholder. `stream_of` returns a caller's stream in a slot, and
    `advance` lets an actor go on."""

    def __init__(
        self,
        store: StoreClient,
        stream_of: Callable[[Slot, str], Stream],
        advance: Callable[[Actor], None],
    ) -> None:
        self._store = store
        self._stream_of = stream_of
        self._advance = advance
        self.waiting: dict[Stream, dict[Actor, None]] = {}
        """The actors, by the stream whose calls they wait for."""

    def put_calls_first(self, turn: Turn) -> bool:
        """Move the calls of a placeholder to the front of its actor's queue. Returns False if the
        actor has to wait for them."""
        actor = turn.actor
        caller, last = Placeholder.unpack(turn.payload)
        stream = self._stream_of(actor.slot, caller)
        has_arrived = last < stream.next or last in stream.replies or stream.receipt.covers(last)
        if not (has_arrived or stream.caller.has_ended):
            self.waiting.setdefault(stream, {})[actor] = None
            return False
        calls: dict[Turn, None] = {}
        for each in actor.queue:
            if each.stream is stream:
                if each.number > last:
                    break
                calls[each] = None
        if calls:
            actor.queue = deque([*calls, *(each for each in actor.queue if each not in calls)])
        return True

    def wake(self, stream: Stream) -> None:
        """Let the actors that wait for a stream look at it again."""
        for actor in self.waiting.pop(stream, ()):
            if not actor.slot.forgotten:
                self._advance(actor)

    def tick(self) -> None:
        """Ask whether the awaited callers still have sessions. If not, their calls never come."""
        for stream in list(self.waiting):
            self.wake(stream)
        for stream in self.waiting:
            then = partial(self._on_replies, stream)
            self._store.load_replies(stream.slot, stream.caller.id, RECEIPT_NUMBER, then)

    def _on_replies(self, stream: Stream, page: RepliesPage | None) -> None:
        if page is None:
            stream.caller.has_ended = True
            self.wake(stream)
