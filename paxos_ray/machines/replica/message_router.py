"""Delivers messages sent by methods, at the end of the entry that commits them.

A message to a durable actor is only added to its store. A message to any other object is applied
immediately, like a call without a session, unless it has to wait in `ObjectMessages`.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from paxos_ray.machines.actors.calls import is_start, unwrapped
from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.schema.erasure_rows import (
    ERASED_PER_ENTRY,
    SEARCHED_PER_ENTRY,
    ErasureCursor,
    ErasureProgress,
    aliased_key,
    is_rejected_start,
    key_prefixes,
)
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.results import failure_of
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import ActorErased, IdempotencyConflict, UnknownRun, describe
from paxos_ray.machines.operations import Operation, runs_code, without_key
from paxos_ray.machines.replica.idempotency import IdempotencyKeys, result_gone
from paxos_ray.machines.replica.scheduling import Alarms
from paxos_ray.machines.replica.turn_keys import TurnKeys
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply
from paxos_ray.machines.standard.backlog import OVER_QUOTA, Moment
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

_MESSAGES: Final = "actors.post", "actors.deliver", "actors.notify_run"


class MessageRouter(IslandServices):
    """Routes a replica's messages and serves its actor stores."""

    keys: IdempotencyKeys
    stores: dict[str, ActorStore]
    turn_keys: TurnKeys

    def __init__(
        self, keys: IdempotencyKeys, alarms: Alarms, objects: Mapping[str, object]
    ) -> None:
        super().__init__(keys, objects, alarms.set)
        self.turn_keys = TurnKeys(keys, objects, self.stores, self.is_open)
        keys.extension_ms = self.turn_keys.extension_ms
        keys.large = self.large_replies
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
            store.retire()
            self.release(context, store.holder)
            self.values.drop(context, store.holder)

    def retire(self, now: Moment, name: str, has_code: bool) -> None:
        """See `ObjectMessages.retire`. This also covers the current entry's messages."""
        for _ in range(len(self.sent)):
            (target, _, _), _, _ = message = self.sent.popleft()
            if target == name:
                self.waiting.add(now, *message)
            else:
                self.sent.append(message)
        self.waiting.retire(now.stamp, name, has_code)

    def full(self) -> dict[str, int]:
        """See `IslandServices.full`."""
        fullness = self.waiting.fullness
        full = {"": fullness} if fullness else {}
        for store in self.stores.values():
            full |= store.full()
        return {**full, OVER_QUOTA: 1} if self.quota.is_full else full

    def erase_outside(self, group: str, actor: str, cursor: ErasureCursor) -> ErasureProgress:
        """See `IslandServices.erase_outside`.

        Messages that have not reached the store go first, followed by the results of the actor's
        idempotency keys.
        """
        is_for_actor = partial(_is_for, group, actor)
        erased, last = self.waiting.drop_waiting_if(
            group, is_for_actor, cursor.waiting_outside, SEARCHED_PER_ENTRY
        )
        if last is not None:
            return ErasureProgress(erased, plain_row(cursor._replace(waiting_outside=last)))
        count, last = self.waiting.drop_dead_if(
            is_for_actor, cursor.dead_outside, SEARCHED_PER_ENTRY
        )
        erased += count
        if last is not None:
            return ErasureProgress(erased, plain_row(cursor._replace(dead_outside=last)))
        following = (
            key
            for prefix in sorted(key_prefixes(actor))
            for key in self.keys.listed(group, prefix, cursor.key)
        )
        found = list(first(following, ERASED_PER_ENTRY))
        erased += sum(self.keys.erase(group, aliased_key(key) or key) for key in found)
        if len(found) < ERASED_PER_ENTRY:
            return ErasureProgress(erased, None)
        return ErasureProgress(erased, plain_row(cursor._replace(key=found[-1])))

        # Otherwise, the step may belong to another island, in which case it needs the result until
        # it expires.

    def deliver(self, now: Moment, apply: Callable[[Operation], Reply]) -> None:
        """Deliver this entry's messages and any that are due. On a held island, all wait."""
        waiting, steps = self.waiting, 0
        while self.is_held and self.sent:
            waiting.add(now, *self.sent.popleft())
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
                    waiting.add(now, operation, delay_ms, size)
                    continue
                steps += is_method
                error, final = self._failure(operation, apply(operation))
                if error is not None:
                    waiting.add(now, operation, 0, size)
                    waiting.finish(now, operation[0], error, final)
            elif steps < MAX_STEPS and (due := waiting.due()) is not None and due <= now.stamp:
                steps += 1
                if (message := waiting.take(now)) is not None:
                    waiting.finish(now, message[0], *self._failure(message, apply(message)))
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


def _is_for(group: str, actor: str, message: Operation) -> bool:
    try:
        name, method, (key, *_) = unwrapped(message)
    except TypeError, ValueError:  # it has no arguments, or is malformed
        return False
    return name == group and key == actor and (method in _MESSAGES or is_start(message))
