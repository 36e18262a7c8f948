"""Delivers messages sent by methods, at the end of the entry that commits them.

A message to a durable actor is only added to its store. A message to any other object is applied
immediately, like a call without a session, unless it has to wait in `ObjectMessages`.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.calls import is_start, unwrapped
from paxos_ray.machines.actors.runs.values import LargeReplies, RunValues
from paxos_ray.machines.actors.schema.erasure_rows import (
    ERASED_PER_ENTRY,
    SEARCHED_PER_ENTRY,
    ErasureCursor,
    ErasureProgress,
    aliased_key,
    is_rejected_start,
    key_prefixes,
)
from paxos_ray.machines.actors.schema.family_rows import ParentId
from paxos_ray.machines.actors.schema.holders import TAG_LENGTH, holder_in
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.classes.results import failure_of
from paxos_ray.machines.context import ClockSetting, Context
from paxos_ray.machines.errors import ActorErased, IdempotencyConflict, UnknownRun, describe
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, runs_code, without_key
from paxos_ray.machines.replica.idempotency import IdempotencyKeys, result_gone
from paxos_ray.machines.replica.quota import Quota
from paxos_ray.machines.replica.scheduling import Alarms
from paxos_ray.machines.replica.turn_keys import TurnKeys
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.messages import ObjectMessages

MAX_STEPS: Final = 1_000
"""The maximum number of user method calls and waiting messages per entry.

The rest wait for the next entry, so objects that keep messaging each other cannot stall the island.
"""

MAX_DEAD_SIGNALS: Final = 1_000
MAX_DEAD_SIGNAL_BYTES: Final = 32 << 20
"""The dead-letter count and total message size at which signals to unknown runs are dropped.

The sender gets no error and may keep sending forever. These limits are part of
`Feature.LOST_SIGNALS`, and also apply to starts with erased IDs.
"""

Message = tuple[Operation, int, int]
"""An operation, its delay in ms, and the size of its arguments."""

_MESSAGES: Final = "actors.post", "actors.deliver", "actors.notify_run"


class MessageRouter:
    """Routes a replica's messages and implements `IslandServices` for its actor stores.

    When it modifies a store outside a call, it updates the store's entry in `alarms`.
    """

    def __init__(
        self, keys: IdempotencyKeys, alarms: Alarms, objects: Mapping[str, object]
    ) -> None:
        self._keys = keys
        self._alarms = alarms
        self.clock: ClockSetting | None = None
        self.erased_at: Position | None = None
        self.erased_stamp = 0
        self.extra_calls = 0
        self.is_held = False
        self.needs_audit = False
        self.latest_key = ""
        self.quota = Quota()
        self.sent: deque[Message] = deque()
        """The messages sent in the current entry. Empty between entries."""
        self.stores: dict[str, ActorStore] = {}
        self.turn_keys = TurnKeys(keys, objects, self.stores, self.is_open)
        keys.extension_ms = self.turn_keys.extension_ms
        self.large_replies = keys.large = LargeReplies(objects)
        self.uploads = Uploads()
        self.values = RunValues(objects)
        self.waiting = ObjectMessages()

    def note_created(self, name: str, machine: object) -> None:
        """Register the new object `name`, and connect it if it is an actor store."""
        self.waiting.note_created(name)
        if isinstance(machine, ActorStore):
            self.stores[name] = machine
            machine.connect(self, name)

    def end_runs(self, context: Context, name: str) -> None:
        """Prepare for the object `name` to be retired.

        If it is a store, its runs propagate their cancellations and release everything they retain.
        """
        if (store := self.stores.get(name)) is not None:
            store.pass_on_orders()
            store.free_packs()
            store.callers.retire()
            self.release(context, store.holder)
            self.values.drop(context, store.holder)

    def send(self, operation: Operation, delay_ms: int, size: int) -> None:
        """See `IslandServices.send`."""
        self.sent.append((operation, delay_ms, size))

    def retire(self, stamp: int, name: str, has_code: bool) -> None:
        """See `ObjectMessages.retire`. This also covers the current entry's messages."""
        for _ in range(len(self.sent)):
            (target, _, _), _, _ = message = self.sent.popleft()
            if target == name:
                self.waiting.add(stamp, *message)
            else:
                self.sent.append(message)
        self.waiting.retire(stamp, name, has_code)

    def full(self) -> dict[str, int]:
        """See `IslandServices.full`."""
        fullness = self.waiting.fullness
        full = {"": fullness} if fullness else {}
        for store in self.stores.values():
            full |= store.full()
        return {**full, OVER_QUOTA: 1} if self.quota.is_full else full

    def stored_result(self, name: str, key: str) -> tuple[bytes, Any] | bool | None:
        """See `IdempotencyKeys.lookup`."""
        return self._keys.lookup(name, key, self.quota.is_full)

    def store_result(self, name: str, key: str, until: int, digest: bytes, result: bytes) -> None:
        """See `IdempotencyKeys.store`."""
        self._keys.store(name, key, until, digest, result)

    def store_erased(self, name: str, key: str, until: int, holder: str) -> None:
        """See `IdempotencyKeys.store_erased`."""
        self._keys.store_erased(name, key, until, holder)

    def erase_outside(self, name: str, actor: str, cursor: ErasureCursor) -> ErasureProgress:
        """See `erase_outside`."""
        return erase_outside(self.waiting, self._keys, name, actor, cursor)

    def drop_result(self, name: str, key: str) -> bool:
        """See `IdempotencyKeys.drop`."""
        return self._keys.drop(name, key)

    def retain_result(self, context: Context, name: str, key: str) -> None:
        """See `IslandServices.retain_result`."""
        holder = holder_in(key)
        if not holder or context.level < Feature.JOURNALS_2:
            return
        if self.is_open(holder):
            self._keys.retain(name, key)
        elif any(store.holder == holder[:TAG_LENGTH] for store in self.stores.values()):
            self._keys.guard(name, key, context.stamp)
        # Otherwise, the step may belong to another island, in which case it needs the result until
        # it expires.

    def note_key(self, holder: str, name: str, key: str) -> None:
        """See `IslandServices.note_key`."""
        if self.is_open(holder):
            self._keys.holdings.add((holder, name, key))

    def forget_key(self, holder: str, name: str, key: str) -> None:
        """See `IslandServices.forget_key`."""
        self._keys.holdings.discard((holder, name, key))

    def keys_on(self, holder: str, name: str, after: str) -> Iterator[str]:
        """See `IslandServices.keys_on`."""
        return self._keys.holdings.keys_on(holder, name, after)

    def keys_of(self, holder: str) -> Iterator[tuple[str, str]]:
        """See `IslandServices.keys_of`."""
        return self._keys.holdings.of(holder)

    def is_open(self, holder: str) -> bool:
        """See `IslandServices.is_open`."""
        if self._keys.holdings.is_closed(holder):
            return False
        return any(store.is_open(holder) for store in self.stores.values())

    def close(self, holder: str) -> None:
        """See `IslandServices.close`."""
        self._keys.holdings.close(holder)

    def cancel_children(self, parent: ParentId, force: bool) -> None:
        """See `IslandServices.cancel_children`."""
        for name, store in self.stores.items():
            if store.begin_sweep(parent, force) and not self.is_held:
                self._alarms.set(name, store.due())

    def release(self, context: Context, holder: str, kept: Sequence[str] = ()) -> None:
        """See `IslandServices.release`."""
        self._keys.release(holder, context.stamp)
        for name, store in self.stores.items():
            if store.release_runs(holder, kept) and not self.is_held:
                self._alarms.set(name, store.due())

    def deliver(self, stamp: int, apply: Callable[[Operation], Reply]) -> None:
        """Deliver this entry's messages and any that are due. On a held island, all wait."""
        waiting, steps = self.waiting, 0
        while self.is_held and self.sent:
            waiting.add(stamp, *self.sent.popleft())
        while not self.is_held:
            if self.sent:
                operation, delay_ms, size = self.sent.popleft()
                is_method = runs_code(without_key(operation))
                if (
                    delay_ms
                    or waiting.has_waiting(operation[0])
                    or waiting.targets_retired_object(operation)
                    or (is_method and steps >= MAX_STEPS)
                ):
                    waiting.add(stamp, operation, delay_ms, size)
                    continue
                steps += is_method
                error, final = self._failure(operation, apply(operation))
                if error is not None:
                    waiting.add(stamp, operation, 0, size)
                    waiting.finish(stamp, operation[0], error, final)
            elif steps < MAX_STEPS and (due := waiting.due()) is not None and due <= stamp:
                steps += 1
                if (message := waiting.take(stamp)) is not None:
                    waiting.finish(stamp, message[0], *self._failure(message, apply(message)))
            else:
                return

    def _failure(self, operation: Operation, reply: Reply) -> tuple[str | None, bool]:
        """Return the error in a message's reply (or None), and whether it is permanent."""
        if reply.status in (OK, RESULT):
            return None, False
        if reply.status is ERROR and reply.value == describe(result_gone()):
            return None, False  # already delivered
        if reply.status is ERROR and reply.value[0] == ActorErased.__name__:
            if is_rejected_start(operation):
                return self._error_if_kept(reply), True
            return None, False  # also delivered, and a dead letter would retain erased data
        is_signal = without_key(operation)[1] == "actors.notify_run"
        if is_signal and reply.status is ERROR and reply.value[0] == UnknownRun.__name__:
            return self._error_if_kept(reply), True
        final = reply.status is ERROR and reply.value[0] == IdempotencyConflict.__name__
        return failure_of(reply), final

    def _error_if_kept(self, reply: Reply) -> str | None:
        """Return the error for a dead letter, or None if there are too many to keep it."""
        counts = self.waiting.backlog()
        has_room = counts["dead"] < MAX_DEAD_SIGNALS and counts["bytes"] < MAX_DEAD_SIGNAL_BYTES
        return failure_of(reply) if has_room else None


def erase_outside(
    messages: ObjectMessages, keys: IdempotencyKeys, group: str, actor: str, cursor: ErasureCursor
) -> ErasureProgress:
    """Erase the next batch of an actor's data outside its store.

    Erases the actor data that is kept outside its store (see `erasure_methods`).

    Messages that have not reached the store go first, followed by the results of the actor's
    idempotency keys.
    """
    is_for_actor = partial(_is_for, group, actor)
    erased, last = messages.drop_waiting_if(
        group, is_for_actor, cursor.waiting_outside, SEARCHED_PER_ENTRY
    )
    if last is not None:
        return ErasureProgress(erased, plain_row(cursor._replace(waiting_outside=last)))
    count, last = messages.drop_dead_if(is_for_actor, cursor.dead_outside, SEARCHED_PER_ENTRY)
    erased += count
    if last is not None:
        return ErasureProgress(erased, plain_row(cursor._replace(dead_outside=last)))
    following = (
        key
        for prefix in sorted(key_prefixes(actor))
        for key in keys.listed(group, prefix, cursor.key)
    )
    found = list(first(following, ERASED_PER_ENTRY))
    erased += sum(keys.erase(group, aliased_key(key) or key) for key in found)
    if len(found) < ERASED_PER_ENTRY:
        return ErasureProgress(erased, None)
    return ErasureProgress(erased, plain_row(cursor._replace(key=found[-1])))


def _is_for(group: str, actor: str, message: Operation) -> bool:
    try:
        name, method, (key, *_) = unwrapped(message)
    except TypeError, ValueError:  # it has no arguments, or is malformed
        return False
    return name == group and key == actor and (method in _MESSAGES or is_start(message))
