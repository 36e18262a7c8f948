"""The timers that follow a cron expression: a part of `ActorMail`.

The citizens' tables of time zones may differ, so the store never reads an expression. It only has
the instant at which such a timer fires next. When the message of that firing is gone, for whatever
reason, the store sends the slot's owner a `Question`, and the owner commits the next instant.

A question is a message without a method, which hosts of earlier releases remove unread. The store
repeats it until it is answered, so no host can end a schedule by not knowing it.
"""

from __future__ import annotations

from typing import Any, Final

from paxos_ray.machines.actors.schema.cron_rows import PARKED_MS, Question, TimerName
from paxos_ray.machines.actors.schema.rows import CRON, Delivery, Mail, TimerRow
from paxos_ray.machines.context import Context
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

REPEAT_QUESTION_MS: Final = 60_000
"""It is part of `Feature.CRON`."""


class CronTimers:
    """These timers are among the `wall_timers`, and repeated questions among the `timers`."""

    __slots__ = ("_crons", "_timers", "_wall_timers")

    def __init__(self, timers: Schedule[TimerName], wall_timers: Schedule[TimerName]) -> None:
        self._timers = timers
        self._wall_timers = wall_timers
        self._crons: Pages[TimerName, Fields] = Pages()  # (packed expression and zone,)

    def get(self, name: TimerName) -> bytes | None:
        """The packed expression and zone of a timer, if it is one of these."""
        fields = self._crons.get(name)
        return None if fields is None else fields[0]

    def order(self, order: TimerRow) -> None:
        """Apply a row whose action is `CRON` or `NEXT`, unless its timer was cancelled."""
        name = order.key, order.id
        timer = self._wall_timers.get(name)
        if timer is None:
            return
        if order.action == CRON:
            self._crons[name] = (order.payload,)
        self._timers.cancel(name)
        self._wall_timers.set(name, order.time_ms, PARKED_MS, *timer.call)

    def forget(self, name: TimerName) -> None:
        """Any timer is cancelled or replaced."""
        self._crons.pop(name, None)

    def finish(self, context: Context, mail: Mail) -> Delivery | None:
        """The message of any timer is gone. Returns the question to send now, if there is one. It
        skips the times that have passed meanwhile."""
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
        payload = Question(after_ms, cron).pack()
        return Delivery(mail.timer_name, "", len(payload), payload)

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must have none."""
        return {"cron timers": Frozen(self._crons)} if self._crons else {}

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "cron timers" in snapshot:
            self._crons = load_rows(snapshot["cron timers"], 1)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._crons.let_go()
