"""The host's side of cron schedules. `cron_timers` has the store's side."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Protocol

from paxos_ray.durable.data.cron import Cron, Plan
from paxos_ray.durable.data.effects import ActiveTimer, FiredTimer, TimerOrder
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.machines.actors.schema.cron_rows import (
    Question,
    Replacement,
    pack_times,
    scheduled_ms,
)
from paxos_ray.machines.actors.schema.rows import NEXT, SKIPPED, TimerRow


class Planner(Protocol):
    """Reads time zones and the clock for a host, and logs its warnings. The methods never raise."""

    def plan(self, key: str, name: str, question: Question, fired_ms: int | None) -> Plan | None:
        """Plan a schedule's next firing. Returns None if this node cannot compute it."""

    def is_outdated(self, packed: bytes, time_ms: int) -> bool:
        """Return whether the firing of a packed `Cron` for `time_ms` is too late to run."""

    def report_outdated(self, key: str, name: str, packed: bytes, time_ms: int) -> None:
        """Warn that an outdated firing is dropped."""

    def drop_missed(self, key: str, name: str, question: Question, after_ms: int) -> Sequence[int]:
        """Report the times after `after_ms` that a replaced schedule missed. Returns the latest."""

    def report_dropped(self, key: str, name: str, first_ms: int, last_ms: int) -> None:
        """Warn that these times of a replaced schedule never run."""

    def check_duplicates(
        self, key: str, added: Sequence[TimerOrder], timers: Mapping[str, ActiveTimer]
    ) -> None:
        """Warn if an `added` schedule makes the same call as another of the actor's `timers`."""


class Schedules:
    """Adds a planner's decisions to the commits of `store`. Simulated hosts have no planner."""

    def __init__(self, store: StoreClient, planner: Planner | None) -> None:
        self._store = store
        self._planner = planner

    def answer(self, turn: Turn, timer: FiredTimer) -> None:
        """Respond to the store's request for a schedule's next firing time."""
        if self._planner is None:
            return
        actor = turn.actor
        question = Question.unpack(turn.payload)
        if (replacement := Replacement.in_id(self._store.group_id, turn.message_id)) is not None:
            after_ms = replacement.after_ms
            if times_ms := self._planner.drop_missed(actor.key, timer.name, question, after_ms):
                self._record_skipped(actor, replacement.successor_id, times_ms)
            return
        fired_ms = scheduled_ms(self._store.group_id, turn.message_id)
        active = actor.timers.get(timer.name)
        if active is not None and active.id == timer.id:  # its `catch_up` may have just changed
            default = Cron.unpack(question.cron)._replace(catch_up=None).pack()
            question = question._replace(cron=active.catch_up_cron or default)
        plan = self._planner.plan(actor.key, timer.name, question, fired_ms)
        if plan is None:
            return
        row = TimerRow(actor.slot.index, actor.key, timer.id, NEXT, plan.next_ms)
        self._store.batch(actor.slot).timers.append(row)
        if plan.skipped_ms:
            self._record_skipped(actor, timer.id, plan.skipped_ms)

    def is_outdated(self, turn: Turn, timer: FiredTimer) -> bool:
        """Return whether a firing is too late for its `catch_up`. Retries always run."""
        packed = turn.actor.timers[timer.name].catch_up_cron
        if not packed or turn.attempts or self._planner is None:
            return False
        return self._planner.is_outdated(packed, self._time_of(turn))

    def note_outdated(self, turn: Turn, timer: FiredTimer) -> None:
        """Record and report that an outdated firing is dropped."""
        assert self._planner is not None
        actor = turn.actor
        time_ms = self._time_of(turn)
        packed = actor.timers[timer.name].catch_up_cron
        self._planner.report_outdated(actor.key, timer.name, packed, time_ms)
        self._record_skipped(actor, timer.id, [time_ms])

    def note_withdrawn(self, turn: Turn, timer: FiredTimer) -> None:
        """Record and report a firing that is dropped, if another schedule has replaced its own."""
        successor = turn.actor.timers.get(timer.name)
        if successor is None or not successor.digest or self._planner is None:
            return
        if (time_ms := scheduled_ms(self._store.group_id, turn.message_id)) is not None:
            self._planner.report_dropped(turn.actor.key, timer.name, time_ms, time_ms)
            self._record_skipped(turn.actor, successor.id, [time_ms])

    def note_orders(self, actor: Actor, orders: Sequence[TimerOrder]) -> None:
        """Once a turn's schedules are committed, free their payloads and check the unnamed ones."""
        for order in orders:
            if order.cron and (timer := actor.timers.get(order.name)) is not None:
                actor.after_commits(partial(_free_payload, actor, order.name, timer.id))
        added = [order for order in orders if order.cron and order.name == order.default_name]
        if added and len(actor.timers) > 1 and self._planner is not None:
            check = partial(self._planner.check_duplicates, actor.key, added, actor.timers.copy())
            actor.after_commits(check)

    def _time_of(self, firing: Turn) -> int:
        time_ms = scheduled_ms(self._store.group_id, firing.message_id)
        assert time_ms is not None
        return time_ms

    def _record_skipped(self, actor: Actor, id: int, times_ms: Sequence[int]) -> None:
        row = TimerRow(actor.slot.index, actor.key, id, SKIPPED, payload=pack_times(times_ms))
        self._store.batch(actor.slot).timers.append(row)


def _free_payload(actor: Actor, name: str, id: int) -> None:
    if (timer := actor.timers.get(name)) is not None and timer.id == id:
        actor.timers[name] = timer._replace(payload=b"")
