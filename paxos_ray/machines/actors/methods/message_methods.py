"""Store operations for waiting and dead messages."""

from typing import Any

from paxos_ray.machines.actors.methods.parent_links import ParentLinks
from paxos_ray.machines.actors.schema.family_rows import PARENT, Parent, id_of_delayed
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.rows import (
    CREATIONS,
    KEYED_MARK,
    NO_TIMER,
    Delivery,
    Plain,
    checksum_of_id,
    parser_of,
    unchecked,
)
from paxos_ray.machines.actors.schema.signal_rows import flooded_name
from paxos_ray.machines.actors.schema.turn_keys import Anchor
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import BacklogCounts, ListedLetter
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import BYTES, DELAY, NATURAL, POSITIVE, TEXT, maybe


class MessageMethods(ParentLinks):
    """`ActorStore` mixin for messages."""

    __slots__ = ()

    @change(key=TEXT, method=TEXT, payload=BYTES, delay_ms=DELAY, size=NATURAL, parent=PARENT)
    def post(
        self,
        context: Context,
        key: str,
        method: str,
        payload: bytes,
        delay_ms: int,
        size: int,
        *,
        parent: Plain[Parent] | None = None,
    ) -> int:
        """Accept a program's message. Returns its number in the slot, or 0 if it is delayed.

        If the message starts a run, now or later, the run is a child of `parent`, a plain `Parent`.
        Raises `UnknownMethod` or `TooManyMessages` if the message is rejected.
        """
        current = self._hosts.deployment
        is_creation = method in CREATIONS and context.level >= Feature.CREATED_ACTORS
        if method not in current["methods"] and not is_creation:
            listed = ", ".join(map(str, current["methods"]))
            raise UnknownMethod(f"{current['class']} has no public method {method!r}, but {listed}")
        if parent is not None:
            self._check_sender(parser_of(Parent)(parent))
        self._check_room(context)
        return self.deliver(context, key, method, payload, delay_ms, size, parent=parent)

    @change(key=TEXT, method=TEXT, payload=BYTES, delay_ms=DELAY, size=NATURAL, parent=PARENT)
    def deliver(
        self,
        context: Context,
        key: str,
        method: str,
        payload: bytes,
        delay_ms: int,
        size: int,
        *,
        parent: Plain[Parent] | None = None,
    ) -> int:
        """Accept a method's message, which is already committed and so is never rejected."""
        if context.keyed and not delay_ms and context.level >= Feature.CHECKED_STATES:
            mark = f"{KEYED_MARK}{checksum_of_id(self.island.latest_key):x}"
            call = Delivery(NO_TIMER, method, size, payload)
            number = self._mail.add_marked(context, key, call, mark)
        else:
            number = self._mail.add(context, key, method, payload, delay_ms, size)
        if parent is not None:
            self._link_message(context, parser_of(Parent)(parent), key, method, number)
        return number

    def _link_message(
        self, context: Context, parent: Parent, key: str, method: str, number: int
    ) -> None:
        """Link a newly accepted message to its parent if it targets a workflow."""
        deployment: Any = self._hosts.deployment
        if method in deployment.get("workflows", ()):
            mail = self._mail.get(slot_of(key), number)
            timer_id = 0 if mail else self._mail.last_delayed_id
            id = mail.id if mail else id_of_delayed(timer_id)
            self._link(context, parent, (key, id), timer_id)

    def full(self) -> dict[str, int]:
        """Return this group's entries in `IslandServices.full`."""
        if fullness := self._backlog.fullness(self._hosts.deployment["max_waiting"]):
            return {self.name: fullness}
        if not self._tables.signal_backlogs.content_bytes:  # cheaper than len()
            return {}
        flooded = self._mail.signal_backlogs.flooded_runs()
        return {flooded_name(self.name, run): 1 for run in flooded}

    @query()
    def backlog(self) -> BacklogCounts:
        """See `Backlog.counts`."""
        return self._backlog.counts(self._hosts.deployment["max_waiting"])

    @query(most=POSITIVE, after=NATURAL)
    def dead(self, most: int, after: int = 0) -> list[Plain[ListedLetter]]:
        """See `Backlog.list_dead`."""
        return list(map(unchecked, self._backlog.list_dead(most, after)))

    @since(Feature.DEATH_TIMES)
    @query(most=POSITIVE, after=NATURAL)
    def death_times(self, most: int, after: int) -> dict[int, int]:
        """See `Backlog.death_times`."""
        return self._backlog.death_times(most, after)

    @change(id=maybe(NATURAL))
    def revive(self, context: Context, id: int | None = None) -> int:
        """Revive dead messages, as `ObjectMessages.revive` does."""
        letters = self._backlog.take_dead(id)
        for letter in letters:
            message_id, number = self._mail.revive(context, letter)
            if context.level >= Feature.TURN_KEYS:
                key = letter.target
                anchor = Anchor("message", message_id, self.name, slot_of(key), number, key)
                self.island.turn_keys.note_revived(context, self.name, anchor)
        return len(letters)

    def may_run_again(self, anchor: Anchor) -> bool:
        """Return whether a call is unconfirmed, or a message is waiting or may be dead."""
        if anchor.kind == "call":
            caller = anchor.name
            return caller in self._callers and anchor.number > self._callers.mark(
                caller, anchor.slot
            )
        is_waiting = self._mail.get(anchor.slot, anchor.number) is not None
        return is_waiting or self._tables.dead_per_actor.get(anchor.actor, 0) > 0

    @change(id=maybe(NATURAL))
    def drop(self, context: Context, id: int | None = None) -> int:
        """See `Backlog.drop_dead`."""
        return self._backlog.drop_dead(id)
