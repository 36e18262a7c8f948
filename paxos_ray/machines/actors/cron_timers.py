"""The timers that follow a cron expression: a part of `ActorMail`.

The citizens' tables of time zones may differ, so the store never reads an expression. It only has
the instant at which such a timer fires next. When the message of that firing is gone, for whatever
reason, the store sends the slot's owner a `Question`, and the owner commits the next instant.

A question is a message without a method, which hosts of earlier releases remove unread. The store
repeats it until it is answered, so no host can end a schedule by not knowing it.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple, Self

from paxos_ray.machines.actors.rows import CRON, Delivery, Mail, TimerRow
from paxos_ray.machines.context import Context
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.schedule import Schedule
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

PARKED_MS: Final = 1 << 50
"""The period of these timers. It puts one that has fired beyond every date until it gets its next
time. And so they count as periodic where dead messages and failed runs are limited."""

REPEAT_QUESTION_MS: Final = 60_000
"""It is part of `Feature.CRON`."""

TimerName = tuple[str, int]
"""The key of an actor, and the id of one of its timers. Delayed messages have negative ids."""

_MARK_IN_ID: Final = re.compile(r"[0-9a-f]*-at([0-9]{1,14})-[0-9]+-[0-9]+")


class Question(NamedTuple):
    """Asks for the first time of a packed `cron` after `after_ms` of the wall clock."""

    after_ms: int
    cron: bytes

    def pack(self) -> bytes:
        """The payload of its message."""
        return b"%d %b" % self

    @classmethod
    def unpack(cls, payload: bytes) -> Self:
        """The inverse of `pack`."""
        after_ms, _, cron = payload.partition(b" ")
        return cls(int(after_ms), cron)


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


def mark_for(due_ms: int) -> str:
    """The part of a message's id that says for which time it was scheduled. The id stays when the
    message is tried again or revived, and becomes that of the run which it starts."""
    return f"-at{due_ms}"


def scheduled_ms(group_id: str, id: str) -> int | None:
    """The time for which the message or run with this id was scheduled, if it was."""
    found = _MARK_IN_ID.fullmatch(id, len(group_id)) if id.startswith(group_id) else None
    return None if found is None else int(found[1])
