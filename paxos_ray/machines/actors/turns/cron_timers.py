"""The timers that follow a cron expression: a part of `ActorMail`.

The citizens' tables of time zones may differ, so the store never reads an expression. It only has
the instant at which such a timer fires next. When the message of that firing is gone, for whatever
reason, the store sends the slot's owner a `Question`, and the owner commits the next instant.

A question is a message without a method, which hosts of earlier releases remove unread. The store
repeats it until it is answered, so no host can end a schedule by not knowing it. From
`Feature.MISSED_SCHEDULES` on, its id names the time that fired last. The owner can then tell which
times were missed, and either answer with one of them or report them as skipped.
"""

from __future__ import annotations

from typing import Final

from paxos_ray.machines.actors.schema.cron_rows import PARKED_MS, Question, TimerName, mark_for
from paxos_ray.machines.actors.schema.rows import CRON, Delivery, Mail, TimerRow
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.timer_history import CLOCK_TOLERANCE_MS, TimerHistories
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature

REPEAT_QUESTION_MS: Final = 60_000
"""The time after which an unanswered question for a schedule's next time is repeated. It is part of
`Feature.CRON`."""


class CronTimers:
    """The timers that follow a cron expression. They are among those of the wall clock, and
    repeated questions among the others."""

    __slots__ = ("_crons", "_histories", "_timers", "_wall_timers")

    def __init__(self, tables: Tables, histories: TimerHistories) -> None:
        self._histories = histories
        self._timers = tables.timers
        self._wall_timers = tables.wall_timers
        self._crons = tables.cron_timers

    def get(self, name: TimerName) -> bytes | None:
        """The packed expression and zone of a timer, if it is one of these."""
        cron = self._crons.get(name)
        return None if cron is None else cron.packed

    def order(self, context: Context, order: TimerRow) -> None:
        """Apply a row whose action is `CRON` or `NEXT`, unless its timer was cancelled."""
        name = order.key, order.id
        timer = self._wall_timers.get(name)
        if timer is None:
            return
        if order.action == CRON:
            self._crons.put(name, (order.payload,))
        self._timers.pop(name)
        self._wall_timers.set(name, order.time_ms, PARKED_MS, *timer.call)
        if context.level >= Feature.MISSED_SCHEDULES and name in self._crons:
            offset_ms, _ = context.clock or (0, b"")
            self._histories.note_planned(name, order.every_ms, now_ms=context.stamp + offset_ms)

    def change_catch_up(self, name: TimerName, packed: bytes) -> None:
        """Apply a `CATCH_UP` row. The schedule keeps its position and its history."""
        if name in self._crons:
            self._crons.put(name, (packed,))

    def question_mark(self, name: TimerName) -> str:
        """The part of a question's id that names the schedule's last firing, if that is known."""
        fired_ms = self._histories.get(name).fired_ms
        return mark_for(fired_ms) if fired_ms else ""

    def rewind(self, name: TimerName, now_ms: int) -> Delivery | None:
        """Withdraw a next time that is based on a wrong clock. Returns the question to send, or
        None if that time has already fired, so that a question follows anyway."""
        fired_ms = self._histories.discard_future(name, now_ms).fired_ms
        if self._wall_timers[name].due >= PARKED_MS:
            return None
        after_ms = fired_ms if now_ms < fired_ms <= now_ms + CLOCK_TOLERANCE_MS else now_ms
        return self._ask_again(name, after_ms, fired_ms)

    def restore(self, name: TimerName) -> Delivery:
        """Undo `rewind`. Returns the question for the time after the one that was reached."""
        reached_ms = self._histories.get(name).reached_ms
        return self._ask_again(name, after_ms=reached_ms, fired_ms=reached_ms)

    def _ask_again(self, name: TimerName, after_ms: int, fired_ms: int) -> Delivery:
        timer = self._wall_timers[name]
        self._wall_timers.set(name, after_ms + PARKED_MS, PARKED_MS, *timer.call)
        self._histories.note_question(name, after_ms, fired_ms)
        payload = Question(after_ms, self._crons[name].packed).pack()
        return Delivery(timer.name, "", len(payload), payload)

    def forget(self, name: TimerName) -> None:
        """Any timer is cancelled or replaced."""
        self._crons.pop(name)
        self._histories.forget(name)

    def finish(self, context: Context, mail: Mail) -> Delivery | None:
        """The message of any timer is gone. Returns the question to send now, if there is one."""
        name = mail.key, mail.timer_id
        cron = self.get(name)
        if cron is None:
            return None
        if not mail.method:  # it was the question. An answer in the same commit cancels this
            again = Delivery(mail.timer_name, "", mail.size, mail.payload)
            self._timers.set(name, context.stamp + REPEAT_QUESTION_MS, None, *again)
            return None
        timer = self._wall_timers.get(name)
        assert timer is not None
        offset_ms, _ = context.clock or (0, b"")
        # The clock may have been set back since the timer fired.
        after_ms = max(context.stamp + offset_ms, timer.due - PARKED_MS)
        if context.level >= Feature.MISSED_SCHEDULES:
            self._histories.note_question(name, after_ms, fired_ms=timer.due % PARKED_MS)
        payload = Question(after_ms, cron).pack()
        return Delivery(mail.timer_name, "", len(payload), payload)
