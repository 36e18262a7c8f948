"""The history of repeating wall-clock timers (since `Feature.MISSED_SCHEDULES`).

Such a timer's next time is computed from a clock reading. If the clock was a day ahead and is then
corrected, the timer would be silent for a day. The store therefore records each reading and
reschedules a timer when the clock is more than `CLOCK_TOLERANCE_MS` behind it. A smaller
correction, such as the skew between two leaders, only delays the timer, so nothing fires twice.

The backward step may itself be the error, as when a machine boots with a stale time, so the store
also records how far the timer had advanced. If the clock jumps forward past that point, the times
before it were not missed, and the timer continues from there.

A timer from an earlier feature level gets its row when it next fires.
"""

from typing import Final

from paxos_ray.machines.actors.schema.cron_rows import (
    MAX_SKIPPED,
    PARKED_MS,
    TimerHistory,
    TimerName,
    pack_times,
    unpack_times,
)
from paxos_ray.machines.actors.tables import Tables

CLOCK_TOLERANCE_MS: Final = 300_000

_JUMP_MS: Final = 60_000  # a timer that is this late did not reach its time on a running clock


class TimerHistories:
    """The histories of one group's timers: a part of `ActorMail`."""

    __slots__ = ("_by_reading", "_histories", "_wall_timers", "needs_check")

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
