"""Makes a call wait for the messages that were in the store when it arrived. This is a pure object.

Calls go directly to a host, while messages go through the store, so a call can overtake a message
that another process sent earlier. Two kinds of calls must not:

- A live query must see the signals that were sent before it. See `LiveQueries`.
- A call must not find its actor missing if a creation was sent before it: the rule "creations
  first". The read of the actor's state usually shows that none is waiting. See `ActorReads`.

The host reads the number of the slot's last message, and then the messages up to that number.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial
from sys import maxsize
from typing import Final

from paxos_ray.durable.host.slots import Actor, Slot, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.schema.answers import MailPage
from paxos_ray.machines.actors.schema.rows import CREATIONS

UNKNOWN: Final = maxsize
"""A call's `last_message` until the host has read that message."""


class CurrentMail:
    """The calls that wait for their slots' messages. `advance` is called with their actors."""

    def __init__(self, store: StoreClient, advance: Callable[[Actor], None]) -> None:
        self._store = store
        self._advance = advance
        self.arrived: dict[Slot, list[Turn]] = {}
        """The calls waiting for `flush`."""
        self.behind: dict[Slot, list[tuple[int, list[Turn]]]] = {}
        """The calls waiting for `on_mail`, with the number of the message that they need."""

    def request(self, call: Turn) -> None:
        """Read the slot's messages up to the present, and then set the call's `last_message`."""
        call.last_message = UNKNOWN
        self.arrived.setdefault(call.actor.slot, []).append(call)

    def hold(self, call: Turn, queue: Iterable[Turn] = ()) -> bool:
        """Return whether a call must wait because its missing actor may have a creation.

        If so, its actor is advanced later. The calls in `queue` share the read.
        """
        if call.actor.state != b"" or call.follows_creations:
            return False
        if call.last_message != UNKNOWN:
            self._store.check_owner(call.actor.slot)
            for each in (call, *queue):
                if each.is_call and not each.follows_creations and each.last_message != UNKNOWN:
                    self.request(each)
        return True

    def flush(self, need_mail: Callable[[Slot, int], None]) -> None:
        """Read the last message number of each slot that has new calls.

        `need_mail` requests a read of a slot's messages up to a given number.
        """

        def on_page(slot: Slot, calls: list[Turn], page: MailPage) -> None:
            number = page.last_message or 0
            self.behind.setdefault(slot, []).append((number, calls))
            need_mail(slot, number)
            self.on_mail(slot)
            # A query that starts now needs no other read: rule "confirmed queries".
            for call in calls if self._store.is_confirmed(slot) else ():
                has_begun = call.actor.turn is call or call.actor.is_copy
                call.is_confirmed |= has_begun and call.actor.state == b""

        for slot, calls in self.arrived.items():
            self._store.load_mail(slot, maxsize, partial(on_page, slot, calls))
        self.arrived = {}

    def on_mail(self, slot: Slot) -> None:
        """Resume calls after the host has read more of a slot's messages."""
        resumed: dict[Actor, dict[Turn, None]] = {}
        for number, calls in self.behind.pop(slot, ()):
            if number > slot.cursor:
                self.behind.setdefault(slot, []).append((number, calls))
                continue
            for call in calls:
                call.last_message = number
                call.follows_creations = True
                resumed.setdefault(call.actor, {})[call] = None
        for actor, waiting in resumed.items():
            if not actor.state:
                _put_behind_creations(actor, waiting)
            if actor.queue:
                self._advance(actor)

    def forget(self, slot: Slot) -> None:
        """Drop a forgotten slot's calls."""
        self.arrived.pop(slot, None)
        self.behind.pop(slot, None)


def _put_behind_creations(actor: Actor, calls: Collection[Turn]) -> None:
    """Reorder an actor's queue as if `calls` had arrived after its last sent creation.

    The messages keep their order, so a placeholder still lets its calls go first.
    """
    queue = list(actor.queue)
    creations = [n for n, turn in enumerate(queue) if turn.method in CREATIONS and not turn.is_call]
    if creations:
        end = creations[-1] + 1
        start = next((n for n, turn in enumerate(queue) if turn in calls), end)
        queue[start:end] = sorted(queue[start:end], key=lambda turn: turn.is_call)
        actor.queue = deque(queue)
