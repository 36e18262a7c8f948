"""Store operations for listing and inspecting actors."""

from itertools import takewhile
from typing import Final

from paxos_ray.machines.actors.methods.base import LOAD_BYTES, StoreBase, take
from paxos_ray.machines.actors.schema.answers import Inspection, ListedMessage, TimerCall
from paxos_ray.machines.actors.schema.item_rows import PAGE_REQUEST, ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain
from paxos_ray.machines.actors.schema.run_rows import FOR_RUNS
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.method_spec import query
from paxos_ray.machines.standard.method_spec import since as since_level
from paxos_ray.machines.values.argument_kinds import FLAG, INTEGER, POSITIVE, TEXT, maybe

_LISTED: Final = 100  # maximum number of messages and of timers that `inspect` returns


class InspectionMethods(StoreBase):
    """`ActorStore` mixin for inspection."""

    __slots__ = ()

    @query(start=TEXT, end=maybe(TEXT), most=POSITIVE)
    def keys(self, start: str, end: str | None, most: int) -> list[str]:
        """Return the first `most` encoded keys in the range [`start`, `end`)."""
        return self._states.keys(start, end, most)

    @query(start=TEXT, end=maybe(TEXT))
    def count(self, start: str, end: str | None) -> int:
        """Return the number of encoded keys in the range [`start`, `end`)."""
        return self._states.count(start, end)

    @query(key=TEXT)
    def inspect(self, key: str) -> Inspection:
        """Return an actor's state and its first timers and messages."""
        actor = self._states.get(key)
        # A message without a method only ends the backoff after a failed message.
        calls = [mail for mail in first(self._mail.for_actor(key), _LISTED) if mail.method]
        listed, _, _ = take(calls, lambda mail: len(mail.payload), LOAD_BYTES)
        messages = [ListedMessage(mail.method, mail.attempts, mail.payload) for mail in listed]
        every_timer = self._mail.timers_of(key)
        own = ((timer, cron) for timer, cron in every_timer if timer.method not in FOR_RUNS)
        timers = list(first(own, _LISTED))
        found: Inspection = {
            "state": None if actor is None else actor.state,
            "version": None if actor is None else actor.version,
            "host": self._hosts.slots[slot_of(key)].host,
            "timers": plain(timer for timer, _ in timers),
            "crons": [cron for _, cron in timers],
            "clock": self._wall_offset_ms,
            "messages": plain(messages),
            "ids": [mail.id for mail in listed],
            "collections": self._items.sizes(key),
            "run": self._runs.active(key),
        }
        if skipped := self._mail.skipped_times(key):
            found["skipped"] = skipped
        return found

    @since_level(Feature.ACTOR_ITEMS)
    @query(key=TEXT, request=PAGE_REQUEST)
    def items(self, key: str, request: Plain[PageRequest]) -> Plain[ItemsPage]:
        """Return a plain `ItemsPage` for a `PageRequest` on an actor's collection."""
        return self._items.page(key, parser_of(PageRequest)(request), LOAD_BYTES).plain()

    @since_level(Feature.STORED_CALLS)
    @query(is_wall_time=FLAG, key=TEXT, id=INTEGER)
    def timer_calls(self, is_wall_time: bool, key: str, id: int) -> list[Plain[TimerCall]]:
        """Return a page of one clock's `TimerCall`s, starting at the given actor and timer."""
        every_call = self._mail.timer_calls(is_wall_time, (key, id))
        calls, _, _ = take(every_call, lambda call: len(call.payload), LOAD_BYTES)
        return plain(calls)

    @since_level(Feature.REPLACED_SCHEDULES)
    @query(key=TEXT, id=INTEGER)
    def wall_timer_calls(self, key: str, id: int) -> list[Plain[TimerCall]]:
        """Return a page of one actor's wall-clock `TimerCall`s, starting at the given timer."""
        own = takewhile(lambda call: call.key == key, self._mail.timer_calls(True, (key, id)))
        calls, _, _ = take(own, lambda call: len(call.payload), LOAD_BYTES)
        return plain(calls)
