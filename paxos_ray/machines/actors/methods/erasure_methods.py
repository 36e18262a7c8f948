"""Erases an actor and all of its data on the island (since `Feature.ERASURE`).

The store does not track an erasure in progress. The caller repeats the operation until nothing is
left, so erasure works even on a held island, and an interrupted one can simply be restarted. Each
entry leaves the store consistent and first erases whatever the actor received since the previous
entry.

A host may hold the actor's state, open run and messages in memory. An entry that removes any of
these increments the slot's epoch (rule "fencing"). Because this also interrupts the slot's other
actors, callers first ask the host to forcibly delete the actor, which removes all three. After
that, even a query creates a new actor. The new actor is kept unless it has a run or messages.
"""

from collections.abc import Iterable

from paxos_ray.machines.actors.methods.base import StoreBase
from paxos_ray.machines.actors.runs.island_services import wall_ms
from paxos_ray.machines.actors.schema.cron_rows import TimerName
from paxos_ray.machines.actors.schema.erasure_rows import (
    CURSOR,
    ERASED_NOTE,
    ERASED_PER_ENTRY,
    FENCE_MS,
    MAX_FENCED_AGE_MS,
    SEARCHED_PER_ENTRY,
    ErasureCursor,
    ErasureProgress,
    fence_key,
    key_of_erased_run,
)
from paxos_ray.machines.actors.schema.family_rows import id_of_delayed
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import KEEP_RUNS, RUN_HOLDER_LENGTH, tag_of_run
from paxos_ray.machines.actors.schema.rows import NO_CALLER, Plain, StateRow, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import ENDED, RunRecord
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import MAX_TTL_MS
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.method_spec import change, since
from paxos_ray.machines.standard.table import span
from paxos_ray.machines.values.argument_kinds import TEXT


class ErasureMethods(StoreBase):
    """`ActorStore` mixin for erasure. Each `_erase_…` returns how many rows it removed."""

    __slots__ = ()

    @since(Feature.ERASURE)
    @change(key=TEXT, cursor=CURSOR)
    def erase(
        self, context: Context, key: str, cursor: Plain[ErasureCursor]
    ) -> Plain[ErasureProgress]:
        """Continue erasing an actor from an `ErasureCursor`. Returns an `ErasureProgress`."""
        self.island.erased_at = context.position
        self.island.erased_stamp = context.stamp
        self._callers.erased_slots[slot_of(key)] = context.position
        searched = parser_of(ErasureCursor)(cursor)
        is_spared = searched.was_deleted and self._exists_without_work(key)
        erased = 0 if is_spared else self._erase_state(context, key)
        erase_timers = self._erase_leftover_timers if is_spared else self._erase_timers
        for erase in (erase_timers, self._erase_mail, self._erase_runs):
            count = erase(context, key)
            erased += count
            if count >= ERASED_PER_ENTRY:
                return plain_row(ErasureProgress(erased, cursor))
        self._runs.steps.drop_outcomes(key)
        if context.level >= Feature.ERASED_WORK:
            self._runs.steps.note_erasure(key)
        if self._tables.dead_per_actor.get(key, 0):
            count, last = self._backlog.drop_dead_if(
                lambda dead: dead.target == key, searched.dead, SEARCHED_PER_ENTRY
            )
            erased += count
            if last is not None:
                return plain_row(ErasureProgress(erased, plain_row(searched._replace(dead=last))))
        outside = self.island.erase_outside(self.name, key, searched)
        return plain_row(outside._replace(erased=erased + outside.erased))

    def _exists_without_work(self, key: str) -> bool:
        """Return whether an actor exists and has no open run or due messages."""
        indexes = self._tables.mail_by_actor, self._tables.signals_by_run
        has_mail = any(any(index.items(*span(key))) for index in indexes)
        return self._states.get(key) is not None and not (has_mail or self._runs.active(key))

    def _erase_state(self, context: Context, key: str) -> int:
        self._idle.forget(key)
        active = self._runs.get(key, self._runs.active(key))
        if active is None and self._states.get(key) is None and not self._items.sizes(key):
            return 0
        self._hosts.fence(context, slot_of(key))
        self._states.store([StateRow(slot_of(key), key, state=b"", version=0, timers=b"")])
        if active is not None:
            self._erase_run(context, active)
        return 1

    def _erase_timers(self, _context: Context, key: str) -> int:
        tables = self._tables
        names = _next_keys(tables.timers.items(*span(key)))
        names += _next_keys(tables.wall_timers.items(*span(key)))
        return self._remove_timers(names)

    def _erase_leftover_timers(self, _context: Context, key: str) -> int:
        """Erase the timers that deleting an actor leaves behind.

        These are delayed messages and the backoff timer after a failed message, which contains its
        error. Their IDs are lower than a new actor's timer IDs.
        """
        rows = first(self._tables.timers.items(*span(key)), ERASED_PER_ENTRY)
        return self._remove_timers(
            [(key, id) for (_, id), timer in rows if id < 0 or not (timer.method or timer.payload)]
        )

    def _remove_timers(self, names: list[TimerName]) -> int:
        for key, id in names:
            if id < 0:
                self._mail.withdraw(key, id)
                self._forget_message((key, id_of_delayed(id)))
            else:
                self._mail.cancel_timer((key, id))
        return len(names)

    def _erase_mail(self, context: Context, key: str) -> int:
        """Erase an actor's messages and signals.

        Other messages to runs carry no data, and hosts drop them.
        """
        tables = self._tables
        slot = slot_of(key)
        numbers = [number for _, number in _next_keys(tables.mail_by_actor.items(*span(key)))]
        numbers += [number for *_, number in _next_keys(tables.signals_by_run.items(*span(key)))]
        if numbers:
            self._hosts.fence(context, slot)
        for number in numbers:
            mail = self._mail.remove(slot, number)
            self._hosts.slots[slot].starts.pop((NO_CALLER, number), None)
            if (run := self._runs.get(key, mail.id)) is not None:  # it would stay queued forever
                self._erase_run(context, run)
            self._forget_message((key, mail.id))
        return len(numbers)

    def _erase_runs(self, context: Context, key: str) -> int:
        names = _next_keys(self._tables.runs.items(*span(key)))
        for name in names:
            self._erase_run(context, self._tables.runs[name])
        return len(names)

    def _erase_run(self, context: Context, run: RunRecord) -> None:
        """Erase a run.

        If a program or parent could reuse its ID, the ID stays reserved as an idempotency key.
        """
        holders = self.retained.present_holders(run.key, run.id)
        holder = next((each for each in holders if len(each) == RUN_HOLDER_LENGTH), "")
        if run.digest or holder:
            keep_ms = int(min(1000 * self._hosts.retention.keep_s(KEEP_RUNS), MAX_TTL_MS))
            key = key_of_erased_run(run.key, run.id)
            self.island.keys.store_erased(self.name, key, context.stamp + keep_ms, holder)
            self._runs.has_erased = True
        is_recent = run.state not in ENDED or wall_ms(context) - run.changed_ms < MAX_FENCED_AGE_MS
        if run.entries and is_recent and context.level >= Feature.ERASED_WORK:
            fence = fence_key(tag_of_run(run.key, run.id))
            self.island.keys.store_erased(self.name, fence, context.stamp + FENCE_MS, holder="")
            self._runs.has_erased = True
        if run.state not in ENDED:
            self._runs.end(context, run, ERASED_NOTE)
        self._runs.delete(context, run)


def _next_keys[K](rows: Iterable[tuple[K, object]]) -> list[K]:
    return [key for key, _ in first(rows, ERASED_PER_ENTRY)]
