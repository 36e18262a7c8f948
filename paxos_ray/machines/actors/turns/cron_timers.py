"""Timers that follow a cron expression. Part of `ActorMail`.

Citizens may have different time zone databases, so the store never evaluates an expression. It
knows only the instant at which the timer fires next. Once that firing's message is removed for any
reason, the store sends the slot's owner a `Question`, and the owner commits the next instant.

A question is a message without a method, which hosts on earlier releases remove unread. The store
repeats it until it is answered, so a host that does not understand it cannot end the schedule.
Since `Feature.MISSED_SCHEDULES`, the question's ID includes the last firing time. The owner can
then tell which times were missed, and either respond with one of them or report them as skipped.

Since `Feature.REPLACED_SCHEDULES`, a schedule that is replaced while it is behind sends a last
question, so that the owner can report the times that will now never fire.
"""

from typing import Final

from paxos_ray.machines.actors.schema.cron_rows import (
    PARKED_MS,
    Question,
    Replacement,
    TimerName,
    mark_for,
)
from paxos_ray.machines.actors.schema.rows import CRON, Delivery, Mail, TimerRow
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.timer_history import CLOCK_TOLERANCE_MS, TimerHistories
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature

REPEAT_QUESTION_MS: Final = 60_000
"""How often an unanswered `Question` is repeated. Part of `Feature.CRON`."""


class CronTimers:
    """A group's cron timers.

    They are stored as wall-clock timers, and their repeated questions as log-time timers.
    """

    __slots__ = ("_crons", "_histories", "_timers", "_wall_timers")

    def __init__(self, tables: Tables, histories: TimerHistories) -> None:
        self._histories = histories
        self._timers = tables.timers
        self._wall_timers = tables.wall_timers
        self._crons = tables.cron_timers

    def get(self, name: TimerName) -> bytes | None:
        """Return a timer's packed expression and zone, or None if it is not a cron timer."""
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
        """Return the part of a question's ID that encodes the last firing time, if known."""
        fired_ms = self._histories.get(name).fired_ms
        return mark_for(fired_ms) if fired_ms else ""

    def rewind(self, name: TimerName, now_ms: int) -> Delivery | None:
        """Withdraw a next firing time that was based on an incorrect clock.

        Returns the question to send, or None if the timer already fired and a question will follow
        anyway.
        """
        fired_ms = self._histories.discard_future(name, now_ms).fired_ms
        if self._wall_timers[name].due >= PARKED_MS:
            return None
        after_ms = fired_ms if now_ms < fired_ms <= now_ms + CLOCK_TOLERANCE_MS else now_ms
        return self._ask_again(name, after_ms, fired_ms)

    def restore(self, name: TimerName) -> Delivery:
        """Undo `rewind`, returning a question for the first time after the one reached."""
        reached_ms = self._histories.get(name).reached_ms
        return self._ask_again(name, after_ms=reached_ms, fired_ms=reached_ms)

    def _ask_again(self, name: TimerName, after_ms: int, fired_ms: int) -> Delivery:
        timer = self._wall_timers[name]
        self._wall_timers.set(name, after_ms + PARKED_MS, PARKED_MS, *timer.call)
        self._histories.note_question(name, after_ms, fired_ms)
        payload = Question(after_ms, self._crons[name].packed).pack()
        return Delivery(timer.name, "", len(payload), payload)

    def hand_over(
        self, context: Context, name: TimerName, successor_id: int
    ) -> tuple[Delivery, Replacement] | None:
        """Pass a schedule's skipped times to its successor. Returns its last question, if any."""
        key, _ = name
        if (cron := self.get(name)) is None or (key, successor_id) not in self._crons:
            return None
        if skipped := self._histories.get(name).skipped:
            self._histories.note_skipped((key, successor_id), skipped)
        timer = self._wall_timers[name]
        # A parked timer has fired. If that firing has not run, its host reports it.
        after_ms = timer.due % PARKED_MS if timer.due >= PARKED_MS else timer.due - 1
        offset_ms, _ = context.clock or (0, b"")
        now_ms = context.stamp + offset_ms
        if not 0 <= after_ms < now_ms:
            return None
        payload = Question(now_ms, cron).pack()
        return Delivery(timer.name, "", len(payload), payload), Replacement(after_ms, successor_id)

    def forget(self, name: TimerName) -> None:
        """Drop any cron state for a timer that was cancelled or replaced."""
        self._crons.pop(name)
        self._histories.forget(name)

    def finish(self, context: Context, mail: Mail) -> Delivery | None:
        """Handle the removal of any timer's message. Returns a question to send, if any."""
        name = mail.key, mail.timer_id
        cron = self.get(name)
        if cron is None:
            return None
        if not mail.method:  # repeat the question, unless this commit also answers it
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
