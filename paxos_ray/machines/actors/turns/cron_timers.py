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
    MAX_SKIPPED,
    PARKED_MS,
    Question,
    Replacement,
    TimerHistory,
    TimerName,
    mark_for,
    pack_times,
    unpack_times,
)
from paxos_ray.machines.actors.schema.rows import CRON, Delivery, Mail, TimerRow
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature

REPEAT_QUESTION_MS: Final = 60_000
"""How often an unanswered `Question` is repeated. Part of `Feature.CRON`."""

CLOCK_TOLERANCE_MS: Final = 300_000

_JUMP_MS: Final = 60_000  # a timer that is this late did not reach its time on a running clock


class TimerHistories:
    """The history of repeating wall-clock timers (since `Feature.MISSED_SCHEDULES`).

    Such a timer's next time is computed from a clock reading. If the clock was a day ahead and is
    then corrected, the timer would be silent for a day. The store therefore records each reading
    and reschedules a timer when the clock is more than `CLOCK_TOLERANCE_MS` behind it. A smaller
    correction, such as the skew between two leaders, only delays the timer, so nothing fires twice.

    The backward step may itself be the error, as when a machine boots with a stale time, so the
    store also records how far the timer had advanced. If the clock jumps forward past that point,
    the times before it were not missed, and the timer continues from there.

    A timer from an earlier feature level gets its row when it next fires.
    """

    def __init__(self, tables: Tables) -> None:
        self._histories = tables.timer_histories
        self._by_reading = tables.timers_by_reading
        self._wall_timers = tables.wall_timers
        self.needs_check = False
        """Whether `first_ahead` may find a timer. Otherwise no entry pays for that search."""

    def get(self, name: TimerName) -> TimerHistory:
        """Return a timer's history, which may be empty."""
        return self._histories.get(name) or TimerHistory()

    def note_planned(self, name: TimerName, reading_ms: int, now_ms: int) -> None:
        """Record that a schedule has a next time, based on this reading or its last question."""
        history = self.get(name)
        reading_ms = max(reading_ms, history.reading_ms, now_ms)
        if reading_ms > now_ms + CLOCK_TOLERANCE_MS:
            self.needs_check = True
        self._histories.put(name, history._replace(reading_ms=reading_ms, is_planned=True))

    def note_question(self, name: TimerName, reading_ms: int, fired_ms: int) -> None:
        """Record that a host was asked for a schedule's next time."""
        history = self.get(name)._replace(reading_ms=reading_ms, fired_ms=fired_ms)
        self._histories.put(name, history._replace(is_planned=False))

    def note_skipped(self, name: TimerName, packed: bytes) -> None:
        """Add skipped times to a schedule's history, which keeps only the latest."""
        history = self.get(name)
        times = sorted({*unpack_times(history.skipped), *unpack_times(packed)})
        self._histories.put(name, history._replace(skipped=pack_times(times[-MAX_SKIPPED:])))

    def note_period(self, name: TimerName, due_ms: int, now_ms: int) -> None:
        """Record that a fixed-period timer fired and was rescheduled."""
        history = self.get(name)._replace(reading_ms=now_ms, is_planned=True)
        self._histories.put(name, history._replace(fired_ms=history.fired_ms or due_ms))

    def is_repetition(self, name: TimerName, due_ms: int, now_ms: int) -> bool:
        """Return whether a timer is due only because the clock went back and then forward."""
        return now_ms - due_ms >= _JUMP_MS and due_ms <= self.get(name).reached_ms <= now_ms

    def forget(self, name: TimerName) -> None:
        """Remove a timer's history."""
        self._histories.pop(name)

    def first_ahead(self, now_ms: int) -> TimerName | None:
        """Return a timer that was planned by a clock far ahead of `now_ms`, if there is one."""
        for _, name in self._by_reading.items((now_ms + CLOCK_TOLERANCE_MS + 1, "", 0)):
            return name
        return None

    def discard_future(self, name: TimerName, now_ms: int) -> TimerHistory:
        """Drop a timer's plan, and the times that only the wrong clock made it skip."""
        history = self.get(name)
        skipped = unpack_times(history.skipped)
        if history.fired_ms > now_ms and history.fired_ms in skipped:  # so it can still run
            history = history._replace(fired_ms=0)
        past = pack_times([time_ms for time_ms in skipped if time_ms <= now_ms])
        reached_ms = min(history.reading_ms, self._wall_timers[name].due % PARKED_MS - 1)
        reached_ms = max(reached_ms, history.reached_ms)
        history = history._replace(is_planned=False, skipped=past, reached_ms=reached_ms)
        self._histories.put(name, history)
        return history

    def rewind_period(self, name: TimerName, now_ms: int) -> None:
        """Move a timer with a fixed period back to its first time after `now_ms`."""
        history = self.discard_future(name, now_ms)
        timer = self._wall_timers[name]
        assert timer.every is not None
        periods = (timer.due - max(now_ms, history.fired_ms) - 1) // timer.every
        if periods > 1:  # a single time that fired early is not repeated
            self._wall_timers.set(name, timer.due - periods * timer.every, timer.every, *timer.call)

    def restore_period(self, name: TimerName, now_ms: int) -> None:
        """Undo `rewind_period`: move a timer to its first time after the one it had reached."""
        timer = self._wall_timers[name]
        assert timer.every is not None
        periods = (timer.due - self.get(name).reached_ms - 1) // timer.every
        due_ms = timer.due - periods * timer.every
        self._wall_timers.set(name, due_ms, timer.every, *timer.call)
        self.note_period(name, due_ms, now_ms)


class CronTimers:
    """A group's cron timers.

    They are stored as wall-clock timers, and their repeated questions as log-time timers.
    """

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
