"""Builds the outcome after a method returns: pickles the actor and checks the changes.

A turn that exceeds a limit on what it can store is rolled back.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.values import MAX_STATE_BYTES
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.packing import bytes_in_place, logged_bytes
from paxos_ray.durable.host.turns.turn_results import STARTS, Outcome, TurnKind
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.item_pickling import ItemPickler
from paxos_ray.durable.states.state_buffers import Buffers, chunk_changes, stored_state
from paxos_ray.durable.states.state_pickling import stores_extras
from paxos_ray.durable.states.state_splitting import Packed
from paxos_ray.machines.actors.calls import is_start
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.errors import CannotSnapshot, QueryWrites, TooLarge, island_full
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.user_code.reductions.common import attributes_of

CACHE_SHARE: Final = 4
"""A live query's copy, and the pending migrations, may use `cache_bytes` divided by this number."""

_ITEMS_SHARE: Final = 2
"""One actor's items may use at most `cache_bytes` divided by this number in the host's cache."""

CHANGE_BYTES: Final = 8 << 20
"""The size limit for a turn's collection changes that must go in a single commit."""

_STATE_STEP_BYTES: Final = 256  # pickle sizes vary slightly, even for equal values

_ADVICE: Final = "Keep data that grows in a paxos_ray.DurableList or DurableDict"
_UPGRADE_ADVICE: Final = (
    "Arrays, tensors, gradients and large bytes stop counting once the island has reached feature "
    f"level {Feature.STATE_BUFFERS}, so finish its upgrade"
)


def too_many_changes(size: int) -> TooLarge:
    """Return the error for changes that exceed `CHANGE_BYTES`."""
    return TooLarge(
        f"the call was undone: it changes {size:,} bytes of collections, including {ITEM_BYTES} "
        f"per item, and the limit is {CHANGE_BYTES:,}. Spread the work over several turns, or "
        "assign a new collection. The limit does not apply to new collections or list appends, "
        "and from feature level 23, an item of 4 KiB or more counts only as a pointer"
    )


def grows(turn: Turn, outcome: Outcome) -> bool:
    """Return whether an outcome counts as growing the island's state.

    A message may send other messages, or else a backlog could not drain, and a run may finish.
    Starting a run does count, because runs are retained after they end.
    """
    actor = turn.actor
    if turn.kind is TurnKind.ACTIVATION:
        return False
    if not actor.state or turn.kind in STARTS:
        return True
    if any(is_start(sent.operation) for sent in outcome.messages):
        return True
    steps_before = len(actor.state) // _STATE_STEP_BYTES
    steps_after = len(outcome.state or actor.state) // _STATE_STEP_BYTES
    growth = _STATE_STEP_BYTES * (steps_after - steps_before)
    growth += sum(each.growth for each in outcome.items)
    if turn.kind is TurnKind.CALL:
        growth += sum(sent.size for sent in outcome.messages)
        growth += sum(len(each.payload) for each in outcome.timers if each.name not in actor.timers)
    return growth > 0


class Instance:
    """An actor in memory.

    Attributes:
        object: The instance of the user's class.
        state: The object's pickle after the last turn.
        buffers: The out-of-band buffers of that pickle.
        version: The version of that pickle.
        stored_buffers: The buffers that the island has. They can differ from `buffers` even if
            `is_stored` is true, because equal values can be pickled differently.
        is_stored: False for a new or migrated actor until its first successful turn.
        suffix: The bytes stored after the pickle. See `Writers`.
    """

    __slots__ = (
        *("__weakref__", "collection_names", "collections", "is_stored", "loop", "object"),
        *("buffers", "state", "stored_buffers", "suffix", "version"),
    )

    def __init__(self, collections: ActorCollections) -> None:
        self.object: Any = None
        self.state = b""
        self.buffers: Buffers | None = None
        self.stored_buffers: Buffers | None = None
        self.version = 0
        self.is_stored = False
        self.suffix = b""
        self.collections = collections
        self.collection_names: tuple[str, ...] = ()
        self.loop: asyncio.AbstractEventLoop | None = None

    def __del__(self) -> None:
        self.collections.close()

    def note_collections(self, actor: Any) -> None:
        """Remember which attributes are collections."""
        attributes = attributes_of(actor).items()
        self.collection_names = tuple(n for n, v in attributes if isinstance(v, DurableCollection))


class StateWriter:
    """Pickles actor state for one deployment. `full` returns `Host.full`."""

    def __init__(
        self,
        client: Client,
        code: ActorClass,
        deployment: Deployed,
        full: Callable[[], Mapping[str, int]],
        warn: Callable[[str], None],
    ) -> None:
        self._client = client
        self._class = code
        self._full = full
        self._warn = warn
        self._codec = ItemPickler(client, code)
        self._cache_bytes = deployment["cache_bytes"]
        self._state_bytes = deployment["state_bytes"]
        self._has_warned_of_size = False

    def new_collections(self) -> ActorCollections:
        """Create the collections for an actor that has not been loaded yet."""
        return ActorCollections(self._codec, self._cache_bytes // _ITEMS_SHARE)

    def note_loaded(self, instance: Instance) -> None:
        """Pickle a newly loaded actor that has buffers, to learn which objects they belong to.

        This also spares its first query from comparing both pickles by value.
        """
        with suppress(CannotSnapshot, TooLarge), instance.collections:
            state, buffers = self._class.pack(instance.object, instance.buffers)
            if instance.version == self._class.generation and instance.collections.are_as_stored:
                instance.state = state
                instance.buffers = buffers
            elif buffers == instance.buffers:  # the next write must still store the new pickle
                instance.buffers = buffers

    def before_query(self, instance: Instance) -> list[ItemChanges]:
        """Return the collection changes made before a query runs.

        Changes from creating or migrating the actor do not count against the query.
        """
        if instance.is_stored and instance.version != self._class.generation:
            with suppress(CannotSnapshot), instance.collections:  # new fields may add collections
                self._class.pack(instance.object, instance.buffers)
                instance.is_stored = instance.collections.are_as_stored
        if instance.is_stored:
            return []
        with instance.collections:
            (instance.state, instance.buffers), changes = self._pack(instance, is_query=True)
        instance.version = self._class.generation
        return changes

    def fingerprint(self, instance: Instance) -> object:
        """Return a value that stays equal while an actor is unchanged, or None if there is none."""
        with suppress(CannotSnapshot, TooLarge), instance.collections:
            return self._pack(instance, is_query=True)
        return None

    def outcome(
        self,
        turn: Turn,
        instance: Instance,
        context: ActorContext,
        reply: bytes,
        before: list[ItemChanges] | None,
    ) -> Outcome:
        """Return a turn's outcome.

        For a query, `before` is the result of `before_query`. May raise `CannotSnapshot`,
        `QueryWrites`, `TooLarge` or `IslandFull`.
        """
        with instance.collections:
            packed, changes = self._pack(instance, is_query=before is not None)
            if before is not None:
                if changes != before or not self._is_same(instance, packed):
                    self._discard_extras(turn, instance, before)
                    packed, changes = (instance.state, instance.buffers), before
                # Store a new state if there is space, because it could differ next time.
                if instance.is_stored or self.cannot_store(turn):
                    if not instance.is_stored:
                        turn.instance = None
                    self._settle(instance, packed, changes)
                    return Outcome(reply, is_query=True)
                changes = instance.collections.changes()  # recompute as for a write
            size = bytes_in_place(changes) if changes else 0
            if size > CHANGE_BYTES and self._client.level >= Feature.PACKED_ITEMS:
                size = logged_bytes(changes)
            if size <= CHANGE_BYTES:
                return self._write(turn, instance, context, reply, packed, changes)
            in_place = (each for each in changes if bytes_in_place([each]))  # no appends
            changed = [each.collection for each in in_place if instance.collections.keeps(each)]
            is_conversion = not instance.is_stored or instance.collections.have_outdated_items
            # Users cannot spread a conversion, or the changes of a run, over several turns.
            is_indivisible = is_conversion or turn.kind is TurnKind.ACTIVATION
            if not (is_indivisible and changed):
                raise too_many_changes(size)
        for number in changed:  # a new collection can be sent ahead in drafts
            instance.collections.rewrite(number)
        return self.outcome(turn, instance, context, reply, before=None)

    def _discard_extras(self, query: Turn, instance: Instance, before: list[ItemChanges]) -> None:
        """Unload an actor whose query changed only extras, or else raise `QueryWrites`."""
        method = f"{self._class.name}.{query.method}"
        with stores_extras.set(False):
            packed, changes = self._pack(instance, is_query=True)
            if changes != before or not self._is_same(instance, packed):
                raise QueryWrites(
                    f"{method} is marked as a query and changes the actor; that was undone"
                )
        query.instance = None
        self._warn(
            f"{method} is a query, so the actor is reloaded to discard its changes to gradients or "
            "to the attributes of an optimizer or data frame. To compute gradients without "
            "accumulating them, use torch.autograd.grad"
        )

    def trial_outcome(self, instance: Instance) -> tuple[Outcome, list[Any]]:
        """Return the outcome for an actor that will not be stored, and the items that were used.

        May raise `CannotSnapshot` or `TooLarge`.
        """
        with instance.collections:
            (pickled, buffers), changes = self._pack(instance, is_query=False)
            changes += chunk_changes(instance.stored_buffers, buffers)
            state = stored_state(pickled, buffers)
            version = self._class.generation
            outcome = Outcome(b"", state=state, version=version, items=changes, buffers=buffers)
            return outcome, instance.collections.touched()

    def cannot_store(self, query: Turn) -> bool:
        """Return whether a query must not store its actor, even a new or migrated one."""
        actor = query.actor
        if actor.is_copy or OVER_QUOTA in self._full():
            return True
        # A failed pinned run may need the unmigrated actor.
        return actor.has_failed_run and bool(actor.state) and actor.version < self._class.generation

    def undo_if_unchanged(self, instance: Instance) -> bool:
        """Return whether a failed turn left the actor unchanged, so that it can be reused."""
        with suppress(BaseException), instance.collections:  # pickling can raise anything
            packed, changes = self._pack(instance, is_query=True)
            _, buffers = packed
            # Reloading changed buffers costs less than comparing them by value.
            if not changes and buffers == instance.buffers and self._is_same(instance, packed):
                instance.collections.settle(changes)
                return True
        return False

    def _pack(self, instance: Instance, is_query: bool) -> tuple[Packed, list[ItemChanges]]:
        loadable = instance.state if instance.version == self._class.generation else b""
        packed = self._class.pack(instance.object, instance.buffers, loadable)
        changes = instance.collections.changes(is_query) if instance.collections.known else []
        return packed, changes

    def _write(
        self,
        turn: Turn,
        instance: Instance,
        context: ActorContext,
        reply: bytes,
        packed: Packed,
        changes: list[ItemChanges],
    ) -> Outcome:
        pickled, buffers = packed
        state = pickled if buffers is None else stored_state(pickled, buffers)
        self._check_size(instance.object, len(state), len(turn.actor.state or b""))
        version = self._class.generation
        # No item is newer than its actor's state: rule "old code reads old states".
        has_newer_items = changes and turn.actor.version != version
        is_changed = pickled != instance.state or buffers != instance.buffers
        new_state = None
        items = changes
        if is_changed or not instance.is_stored or has_newer_items:
            new_state = state + instance.suffix
            if buffers is not instance.stored_buffers:
                items = [*changes, *chunk_changes(instance.stored_buffers, buffers)]
        # From here on, the method's threads cannot add effects that the outcome would miss.
        context._close()  # noqa: SLF001 - internal API
        timers = tuple(context._timer_orders.values())
        messages = context._sent_messages
        outcome = Outcome(reply, None, new_state, version, timers, messages, items, buffers=buffers)
        if OVER_QUOTA in self._full() and grows(turn, outcome):
            raise island_full()
        if new_state is not None:
            instance.stored_buffers = buffers
        self._settle(instance, packed, changes)
        return outcome

    def _check_size(self, actor: Any, size: int, size_before: int) -> None:
        """Raise `TooLarge` if a state grew past `state_bytes`, and warn once as it gets close.

        If the limit was lowered, a state that already exceeds it may keep its size.
        """
        limit = self._state_bytes
        if 2 * size <= limit or size <= size_before:
            return
        name = self._class.name
        if size > limit:
            raise TooLarge(
                f"the call was undone: the state of this {name} would have {size:,} bytes, and the "
                f"limit is {limit:,} (see state_bytes of island.actors). "
                + self._size_advice(actor, size)
            )
        if not self._has_warned_of_size:
            self._has_warned_of_size = True
            self._warn(
                f"the state of a {name} has grown to {size:,} bytes, and each change stores all of "
                f"it. Above {limit:,} (state_bytes), calls raise TooLarge. "
                + self._size_advice(actor, size)
            )

    def _size_advice(self, actor: Any, size: int) -> str:
        name = self._class.largest_attribute(actor)
        advice = f"{_ADVICE}; the largest attribute is `self.{name}`" if name else _ADVICE
        advice += ". Load a value that never changes with @paxos_ray.transient(constant=True)"
        if max(size, self._state_bytes) < MAX_STATE_BYTES:
            advice += ". You can also raise state_bytes, up to 8 MiB"
        return advice if self._class.splitter.is_enabled else f"{advice}. {_UPGRADE_ADVICE}"

    def _settle(self, instance: Instance, packed: Packed, changes: list[ItemChanges]) -> None:
        instance.state, instance.buffers = packed
        instance.version = self._class.generation
        instance.is_stored = True
        if not (instance.collections.known or instance.collection_names):
            return
        if changes:
            self._warn_of_aliases(instance)
        instance.collections.settle(changes)
        for name in instance.collection_names:
            kind = type(attributes_of(instance.object).get(name))
            if kind in (list, dict):
                self._warn(
                    f"the collection `self.{name}` was replaced by a plain {kind.__name__}, which "
                    "is stored in full on every change. To shorten a collection, use `del` or "
                    "clear()"
                )
        instance.note_collections(instance.object)

    def _warn_of_aliases(self, instance: Instance) -> None:
        items = instance.collections.touched()
        ids = set(map(id, items))
        if len(ids) < len(items):
            counts = Counter(map(id, items))
            for kind in {
                type(each) for each in items if counts[id(each)] > 1 and _is_mutable(each)
            }:
                self._warn(
                    f"the same {kind.__name__} is stored as several items of collections. From the "
                    "next turn on they are separate copies, so store it once, and refer to it by "
                    "its index or key. If you want copies, make them yourself"
                )
        for name, value in attributes_of(instance.object).items():
            if id(value) in ids and _is_mutable(value):
                self._warn(
                    f"`self.{name}` is also an item of a collection. From the next turn on they "
                    "are two copies, so keep the item's index or key instead"
                )

    def _is_same(self, instance: Instance, packed: Packed) -> bool:
        old = instance.state, instance.buffers
        return packed == old or self._class.is_same(old, instance.version, packed)


def _is_mutable(value: Any) -> bool:
    kind: Any = type(value)
    return value is not None and not callable(value) and kind.__hash__ in (None, object.__hash__)
