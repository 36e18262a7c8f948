"""Converts a turn's outcome into rows of its slot's next commit.

All of a turn's rows go into one batch, so its state, reply, timers and messages are committed
atomically. Only item drafts are sent ahead. See `actors.items`.
"""

import pickle
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.data.effects import ActiveTimer, TimerOrder
from paxos_ray.durable.data.protocol import Keyed
from paxos_ray.durable.host.slots import Actor, Batch, Slot, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.packing import Pack
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate, TurnKind
from paxos_ray.machines.actors.schema.erasure_rows import (
    ERASED_NOTE,
    RESULT_ERASED,
    alias_of,
    is_hashed,
)
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, PACKED, ItemsRow, size_of
from paxos_ray.machines.actors.schema.rows import (
    AFTER,
    CANCEL,
    CATCH_UP,
    CRON,
    DEAD,
    FAILED,
    HANDLED,
    OMITTED,
    UNREADABLE,
    AttemptRow,
    ResultRow,
    SentRow,
    StateRow,
    TimerRow,
    checksum_of,
    plain_row,
)
from paxos_ray.machines.actors.schema.run_rows import ENDED, RunRow
from paxos_ray.machines.actors.schema.turn_keys import (
    HAS_FAILED,
    IS_UNCHANGED,
    is_turn_key,
    with_flags,
)
from paxos_ray.machines.standard.backlog import pause_ms

RESUME: Final = ""
"""The pseudo method name of the messages that the store addresses to the host itself.

- With a timer and no payload, the message ends the pause after a failed message. The timer's name
  is the error, for `inspect`.
- With a timer and a payload, it is a `Question` about the next time in that timer's cron schedule.
- Without a timer, it asks whether the actor is idle. See `cache.IdleWatch`.
"""

_UNCHANGED_REPLY_BYTES: Final = 64 << 10  # the largest reply of a read that a turn key stores
_TURN_BYTES: Final = 100  # the overhead of a turn, timer or message


class OutcomeRecorder:
    """Adds outcomes to the batches of `store`. A message is dead after `attempts` tries."""

    def __init__(self, store: StoreClient, attempts: int) -> None:
        self._store = store
        self._attempts = attempts

    def record(self, turn: Turn, outcome: Outcome) -> None:
        """Add a turn's outcome to the slot's next commit. The actor already has its new state."""
        actor = turn.actor
        if actor.checksum is not None and actor.state is not None:  # no later than the drafts
            self._store.batch(actor.slot).loaded[actor.key] = actor.checksum
            actor.checksum = None
        items = self._record_drafts(actor, outcome) if outcome.items else ()
        batch = self._store.batch(actor.slot)  # after the drafts, which may fill batches
        size_before = batch.size
        actor.commit = batch.number
        batch.size += _TURN_BYTES + len(outcome.reply)
        orders = outcome.timers
        if turn.blame.counted:
            actor.slot.starts.pop(turn.name, None)
            turn.blame = replace(turn.blame, counted=False)
        if outcome.run is not None:
            _add_run(batch, turn, outcome.run)
        if turn.stream is not None:
            batch.replies.setdefault(turn.stream, {})[turn.number] = outcome.reply
            if turn.keyed is not None:
                _add_result(batch, turn, turn.keyed, outcome)
        elif turn.kind is not TurnKind.ACTIVATION:  # `_add_run` recorded an activation's message
            is_last_attempt = self._record_message(turn, outcome.error, outcome.retry, batch)
            timer = turn.timer
            if is_last_attempt and timer is not None and not actor.timers[timer.name].repeats:
                # Cancel first, because the method may have set the timer again.
                orders = (TimerOrder(timer.name, CANCEL), *orders)
        if turn.spent:
            batch.spent += turn.spent
            batch.size += sum([ITEM_BYTES + len(row.key) for row in turn.spent])
            turn.spent = ()
        if outcome.state == b"":  # the actor is deleted
            orders = [TimerOrder(name, CANCEL) for name in actor.timers]
        for order in orders:
            self._record_timer(actor, order, batch)
        if outcome.state is not None or orders:  # timer IDs are stored with the state
            self._record_state(actor, batch)
        for changed in items:
            _add_items(batch, changed)
        for sent in outcome.messages:
            row = SentRow(actor.slot.index, *sent.operation, sent.delay_ms, sent.size)
            batch.messages.append(row)
            batch.size += _TURN_BYTES + sent.size
        self._store.unsent_bytes += batch.size - size_before

    def record_look_ups(self, turn: Turn, outcome: Outcome) -> None:
        """Ask all replicas to verify that a turn that was just recorded is not a duplicate.

        They check that its idempotency key was new, and whether its run had entries. See
        `SlotReads`.
        """
        loaded = turn.actor.slot.batches[-1].loaded
        if turn.keyed is not None and turn.key_checked and outcome.error is None:
            if not is_turn_key(turn.keyed.key):
                loaded["result", turn.keyed.key] = checksum_of(turn.keyed.digest)
        if turn.journal is not None and outcome.run is not None:
            loaded["start", turn.actor.key, turn.run_id] = min(turn.journal.total, 1)

    def record_erased(self, actor: Actor, keys: list[Keyed]) -> None:
        """Store idempotency keys as erased, so that duplicates of their calls never run."""
        for keyed in keys:
            batch = self._store.batch(actor.slot)
            row = ResultRow(actor.slot.index, keyed.key, keyed.ttl_ms, RESULT_ERASED, b"")
            batch.results.append(row)
            batch.size += _TURN_BYTES + len(keyed.key)
            self._store.unsent_bytes += _TURN_BYTES + len(keyed.key)
            actor.commit = batch.number

    def _record_drafts(self, actor: Actor, outcome: Outcome) -> list[ItemsRow]:
        """Send items ahead as drafts where possible if they exceed a commit. Returns the rest."""
        store = self._store
        is_large = sum(size_of(each.keys, each.items) for each in outcome.items) > store.batch_bytes
        rows = []
        for changes in outcome.packed or outcome.items:
            if isinstance(changes, Pack):
                collection, is_draft, keys, pointers = changes
                name = actor.slot.index, actor.key, collection
                pack = ItemsRow(*name, PACKED, is_draft, removed=(), keys=keys, items=pointers)
                if is_draft:
                    store.unsent_bytes += _add_items(store.batch(actor.slot), pack)
                else:
                    rows.append(pack)
                continue
            keys = changes.keys
            items = changes.items
            row = partial(
                ItemsRow, actor.slot.index, actor.key, changes.collection, outcome.version
            )
            # A draft must be invisible, so the stored state must not refer to its keys.
            first_draft = bisect_left(keys, changes.unused_from) if is_large else len(keys)
            for part in _parts(changes, first_draft, store.batch_bytes):
                draft = row(is_draft=True, removed=(), keys=keys[part], items=items[part])
                size = _add_items(store.batch(actor.slot), draft)
                store.unsent_bytes += size
            rest = slice(first_draft)
            rows.append(
                row(is_draft=False, removed=changes.removed, keys=keys[rest], items=items[rest])
            )
        return rows

    def _record_state(self, actor: Actor, batch: Batch) -> None:
        """Add an actor's state to a batch, replacing any earlier one.

        A commit is atomic, so it needs only each actor's last state. A deletion is kept, however,
        because it also removes the actor's collections.
        """
        earlier = batch.states.pop(actor.key, None)
        if earlier is not None:
            batch.size -= len(earlier.state) + len(earlier.timers)
        state = actor.state or b""
        timers = _pack_timers(actor.timers) if actor.timers else b""
        row = StateRow(actor.slot.index, actor.key, state, actor.version, timers)
        if state:
            batch.states[actor.key] = row
        else:
            batch.deleted[actor.key] = row
            batch.items.pop(actor.key, None)
        batch.size += len(state) + len(timers)

    def _record_message(
        self, turn: Turn, error: str | None, retry: bool | None, batch: Batch
    ) -> bool:
        """Record a delivery attempt for a message and return whether it was the last one."""
        actor = turn.actor
        slot = turn.actor.slot
        turn.attempts += 1
        if retry is None:
            retry = turn.attempts < self._attempts
        if error is None or not retry:
            outcome = HANDLED if error is None else DEAD
            if actor.was_erased and error is None and turn.number <= actor.dropped_until:
                error = ERASED_NOTE  # for the followers of the run that it would have started
            batch.handled.append(AttemptRow(slot.index, turn.number, outcome, error or ""))
            batch.size += len(error or "")
            return True
        actor.paused = [turn, *(actor.paused or ())]  # a creation may have overtaken others
        batch.handled.append(AttemptRow(slot.index, turn.number, FAILED))
        # The pause is a store timer, so it elapses in log time, which tests can advance.
        id = self._timer_id(slot)
        delay_ms = pause_ms(turn.attempts)
        timer = TimerRow(slot.index, actor.key, id, AFTER, delay_ms, name=error, method=RESUME)
        batch.timers.append(timer)
        batch.size += len(error)
        return False

    def _record_timer(self, actor: Actor, order: TimerOrder, batch: Batch) -> None:
        """Record a timer change.

        A timer that is set again receives a new ID. See `_is_withdrawn` in `turns`.
        """
        name, action, time_ms, every_ms, method, payload, cron, reading_ms = order
        index = actor.slot.index
        key = actor.key
        earlier = actor.timers.pop(name, None)
        if cron and earlier is not None and order.changes_only_catch_up(earlier):
            # A new timer would start from now, and silently drop the times that were missed.
            actor.timers[name] = earlier._replace(repeats=order.repeats)
            batch.timers.append(TimerRow(index, key, earlier.id, CATCH_UP, payload=cron))
            batch.size += _TURN_BYTES + len(cron)
            return
        successor_id = 0
        if action != CANCEL:
            id = self._timer_id(actor.slot)
            actor.timers[name] = ActiveTimer(id, order.repeats, payload if cron else b"")
            row = TimerRow(index, key, id, action, time_ms, every_ms, name, method, payload)
            batch.timers.append(row)
            if cron:
                row = TimerRow(index, key, id, CRON, time_ms, reading_ms, payload=cron)
                batch.timers.append(row)
                successor_id = id
            batch.size += _TURN_BYTES + len(payload) + len(cron)
        if earlier is not None:  # last, so that the store already has the successor
            batch.timers.append(TimerRow(index, key, earlier.id, CANCEL, successor_id))

    def _timer_id(self, slot: Slot) -> int:
        """Return an ID that no owner of the slot has used. Each epoch belongs to only one host."""
        slot.last_timer += 1
        return (slot.epoch << 40) + slot.last_timer


def _parts(changes: ItemChanges, start: int, limit_bytes: int) -> Iterator[slice]:
    """Yield slices of about `limit_bytes` each that cover the items from index `start` onward."""
    size = 0
    count = len(changes.keys)
    for index in range(start, count):
        size += ITEM_BYTES + len(changes.keys[index]) + len(changes.items[index])
        if size >= limit_bytes or index + 1 == count:
            yield slice(start, index + 1)
            start = index + 1
            size = 0


def _add_items(batch: Batch, row: ItemsRow) -> int:
    """Add a row of items to a batch and return its size."""
    size = size_of(row.keys, row.items) + sum(ITEM_BYTES + len(start) for start, _ in row.removed)
    batch.items.setdefault(row.key, []).append(row)
    batch.size += size
    return size


def _add_result(batch: Batch, turn: Turn, keyed: Keyed, outcome: Outcome) -> None:
    """Store the reply to a call with an idempotency key."""
    key, ttl_ms, digest = keyed
    reply = outcome.reply
    alias_digest = b""
    if turn.key_checked and is_turn_key(key):
        is_same = turn.is_unchanged or (outcome.state is None and not outcome.items)
        if outcome.error is not None:
            digest = with_flags(digest, IS_UNCHANGED | HAS_FAILED)
        elif is_same and not (outcome.timers or outcome.messages or outcome.run):
            digest = with_flags(digest, IS_UNCHANGED)
            if len(reply) > _UNCHANGED_REPLY_BYTES and not turn.spent:
                reply = b""  # so a repetition always runs
        alias_digest = with_flags(digest, IS_UNCHANGED)  # so that it lasts as long as the key
    elif outcome.error is not None:
        return  # a failed call changed nothing, so a retry with the same key may run
    slot = turn.actor.slot.index
    batch.results.append(ResultRow(slot, key, ttl_ms, digest, reply))
    batch.size += len(reply)
    if is_hashed(key):
        alias = alias_of(turn.actor.key, key)
        batch.results.append(ResultRow(slot, alias, ttl_ms, alias_digest, b""))


def _add_run(batch: Batch, turn: Turn, update: RunUpdate) -> None:
    effects = update.effects
    row = RunRow(
        turn.actor.slot.index,
        turn.actor.key,
        turn.run_id,
        turn.method,
        update.state,
        update.note,
        update.reply,
        update.wake_ms,
        effects.steps,
        tuple(update.entries),
        tuple(effects.output),
        tuple(effects.spent_keys),
        update.unread,
        tuple(update.children),
        tuple(map(plain_row, effects.orders)) if effects.orders else (),
        OMITTED if update.version is None else plain_row(update.version),
        tuple(map(plain_row, effects.replies)) if effects.replies else (),
    )
    batch.runs.append(row)
    items = row.entries + row.output
    if effects.replies:
        items += tuple([answer.reply for answer in effects.replies])
    if effects.orders:
        items += tuple([order.payload for order in effects.orders])
    batch.size += ITEM_BYTES * (len(items) + len(row.spent)) + len(row.note) + len(row.reply)
    batch.size += sum(map(len, items + row.children))
    if turn.kind is TurnKind.ACTIVATION and (turn.number or turn.delivery.signals):
        untaken = turn.untaken(update)  # they must survive the loss of this host
        # If the run is ended without calling its method, the store keeps the signals, as it does
        # for any ended run.
        used_up = DEAD if update.state in ENDED and not update.entries else HANDLED
        for message in (turn, *turn.delivery.signals):
            if message in update.unreadable:
                error = update.unreadable[message]
                batch.handled.append(AttemptRow(row.slot, message.number, UNREADABLE, error))
            elif message.number:  # it is in the store
                outcome = FAILED if message in untaken else used_up
                batch.handled.append(AttemptRow(row.slot, message.number, outcome))


def _pack_timers(timers: dict[str, ActiveTimer]) -> bytes:
    plain = {name: (timer.id, timer.repeats) for name, timer in timers.items()}
    return pickle.dumps(plain, 5)


def unpack_timers(packed: bytes) -> dict[str, ActiveTimer]:
    """Unpack an actor's timers from its `StoredState`."""
    plain = pickle.loads(packed) if packed else {}
    return {name: ActiveTimer(*fields) for name, fields in plain.items()}
