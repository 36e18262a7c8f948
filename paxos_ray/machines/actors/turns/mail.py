"""A group's messages and timers. Part of `ActorStore`.

A slot's messages are numbered consecutively and kept until a commit removes them. Each is published
to the slot's owner, which uses the numbers to detect missed messages. A timer adds a message when
it is due.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.schema.answers import ListedTimer, MailEvent, TimerCall
from paxos_ray.machines.actors.schema.cron_rows import PARKED_MS, TimerName, mark_for
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.rows import (
    AT,
    CANCEL,
    CATCH_UP,
    CRON,
    DEAD,
    FAILED,
    IDLE,
    NEXT,
    NO_TIMER,
    SKIPPED,
    USED,
    AttemptRow,
    DeadMail,
    Delivery,
    Mail,
    TimerRow,
)
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, PAUSED, QUEUED, SIGNAL_RUN, RunKey
from paxos_ray.machines.actors.schema.signal_rows import SignalBacklog
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.cron_timers import CronTimers, TimerHistories
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, Backlog, DeadLetter
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, first, natural
from paxos_ray.machines.standard.table import span

PUBLISHED_BYTES: Final = 2_048
"""For larger messages, the event carries only the number and the host reads the rest."""

MAX_DEAD_OF_TIMERS: Final = 10_000
"""The dead-message count at which periodic timers stop adding more.

They also stop at half of the store's limits. Part of `Feature.LONG_TURNS`.
"""


class FiredMessage(NamedTuple):
    """A delayed message to the actor `key` that came due and was assigned an `id`."""

    key: str
    timer_id: int
    id: str


class ActorMail:
    """The messages and timers of a group's actors.

    Counts messages in `backlog` and announces them to the slot owners in `hosts`.
    """

    def __init__(self, tables: Tables, hosts: ActorHosts, backlog: Backlog) -> None:
        self._tables = tables
        self._hosts = hosts
        self._backlog = backlog
        self._mail = tables.mail
        self._timers = tables.timers
        self._wall_timers = tables.wall_timers
        self._histories = TimerHistories(tables)
        self._cron = CronTimers(tables, self._histories)
        self._last_delayed = 0
        self.signal_backlogs = SignalBacklogs(tables, hosts, backlog)

    # -- messages -----------------------------------------------------------------------------

    def add(
        self, context: Context, key: str, method: str, payload: bytes, delay_ms: int, size: int
    ) -> int:
        """Add a message, ignoring the limit. Returns its number in the slot, or 0 if delayed."""
        self._backlog.add(size)
        call = Delivery(NO_TIMER, method, size, payload)
        if not delay_ms:
            return self._append(context, key, call)
        self._last_delayed += 1
        name = key, -self._last_delayed
        self._timers.set(name, context.stamp + delay_ms, None, *call)
        return 0

    @property
    def last_delayed_id(self) -> int:
        """The timer ID of the latest delayed message."""
        return -self._last_delayed

    def withdraw(self, key: str, timer_id: int) -> None:
        """Remove a message whose delay has not passed."""
        timer = self._timers.pop((key, timer_id))
        assert timer is not None
        self._backlog.remove(timer.size)

    def add_for_run(self, context: Context, key: str, id: str, call: Delivery) -> int:
        """Add a message that uses a run's ID."""
        self._backlog.add(call.size)
        number = self._append(context, key, call, id=id)
        if call.method == SIGNAL_RUN and context.level >= Feature.SIGNAL_BACKLOGS:
            self.signal_backlogs.add((key, id), number, call.size)
        return number

    def add_marked(self, context: Context, key: str, call: Delivery, mark: str) -> int:
        """Add an immediate message with `mark` in its ID."""
        self._backlog.add(call.size)
        return self._append(context, key, call, mark=mark)

    def get(self, slot: int, number: int) -> Mail | None:
        """Return a waiting message, or None."""
        return self._mail.get((slot, number))

    def remove(self, slot: int, number: int) -> Mail:
        """Remove and return a waiting message. Its host must no longer have it loaded."""
        mail = self._mail.pop((slot, number))
        assert mail is not None
        self._backlog.remove(mail.size)
        if mail.method == SIGNAL_RUN:
            self.signal_backlogs.remove((mail.key, mail.id), number, mail.size)
        return mail

    def revive(self, context: Context, letter: DeadLetter) -> tuple[str, int]:
        """Requeue a dead message. Returns its ID and its new number."""
        mail = DeadMail._make(letter.content)
        call = Delivery(NO_TIMER, letter.method, letter.size, mail.payload)
        return mail.id, self._append(context, letter.target, call, id=mail.id)

    def finish(self, context: Context, attempt: AttemptRow) -> None:
        """Record the outcome of an attempt at a message."""
        place = attempt.slot, attempt.number
        if (mail := self._mail.get(place)) is None:
            return
        attempts = mail.attempts + 1
        if attempt.outcome == FAILED:
            self._mail.put(place, mail._replace(attempts=attempts))
            return
        self._mail.pop(place)
        if attempt.outcome == DEAD and not self._is_repeated_failure(context, mail):
            content = tuple(DeadMail(mail.id, mail.payload))
            letter = DeadLetter(mail.key, mail.method, attempts, mail.size, attempt.error, content)
            self._backlog.bury(context, letter)
        else:
            self._backlog.remove(mail.size)
        if mail.method == SIGNAL_RUN:
            self.signal_backlogs.remove((mail.key, mail.id), attempt.number, mail.size)
        if mail.timer_id and (question := self._cron.finish(context, mail)) is not None:
            name = mail.key, mail.timer_id
            self._fire(context, name, question, self._cron.question_mark(name))

    def is_periodic(self, mail: Mail) -> bool:
        """Return whether a message came from a timer that will fire again."""
        name = (mail.key, mail.timer_id)
        timers = self._timers.get(name), self._wall_timers.get(name)
        return any(timer is not None and timer.every for timer in timers)

    def _is_repeated_failure(self, context: Context, mail: Mail) -> bool:
        """Return whether a message is from a periodic timer and many are already dead.

        The timer keeps firing, so it would eventually leave no space for other messages.
        """
        if context.level < Feature.LONG_TURNS or not self.is_periodic(mail):
            return False
        counts = self._backlog.counts(self._hosts.deployment["max_waiting"])
        if not counts["dead"]:
            return False  # the first dead message is always kept
        most = min(counts["max_waiting"] // 2, MAX_DEAD_OF_TIMERS)
        return counts["dead"] >= most or 2 * counts["bytes"] >= MAX_WAITING_BYTES

    def waiting(self, slot: int, after: int = 0) -> Iterator[tuple[int, Mail]]:
        """Iterate over a slot's (number, message) pairs with numbers above `after`."""
        rows = self._mail.items((slot, after + 1), (slot + 1, 0))
        return ((number, mail) for (_, number), mail in rows)

    def for_actor(self, key: str) -> Iterator[Mail]:
        """Iterate over an actor's messages in order, excluding messages to its runs."""
        return (self._mail[place] for _, place in self._tables.mail_by_actor.items(*span(key)))

    def signals(self, key: str, id: str) -> Iterator[tuple[int, bytes]]:
        """Yield the number and payload of each signal in flight to a run."""
        for (_, _, number), place in self._tables.signals_by_run.items(*span(key, id)):
            yield number, self._mail[place].payload

    def _append(
        self,
        context: Context,
        key: str,
        call: Delivery,
        timer_id: int = 0,
        id: str | None = None,
        mark: str = "",
    ) -> int:
        """Add a message to its slot, publish it to the owner, and return its number.

        A newly generated ID includes `mark`.
        """
        index = slot_of(key)
        slot = self._hosts.slots[index]
        slot.last_message += 1
        number = slot.last_message
        if id is None:  # the seed differs in each continuation of a restored island
            _, seed = context.clock or (0, b"")
            id = f"{self._hosts.group_id}{seed[:6].hex()}{mark}-{index}-{number}"
        attempts = 0
        mail = Mail(key, call.method, id, timer_id, call.name, attempts, call.size, call.payload)
        self._mail.add((index, number), tuple(mail))
        if slot.host:
            event = MailEvent(index, number, mail if mail.size <= PUBLISHED_BYTES else None)
            context.publish(event.plain(), slot.host)
        return number

    # -- timers -------------------------------------------------------------------------------

    @property
    def timer_count(self) -> int:
        """The number of timers and delayed messages."""
        return len(self._timers) + len(self._wall_timers)

    def order_timer(self, context: Context, order: TimerRow) -> None:
        """Set or cancel a timer."""
        if order.action in (CRON, NEXT) and context.level >= Feature.CRON:
            self._cron.order(context, order)
            return
        if not order.id and order.action in (USED, IDLE):
            return
        name = order.key, order.id
        if order.action == SKIPPED and context.level >= Feature.MISSED_SCHEDULES:
            if self._cron.get(name) is not None:
                self._histories.note_skipped(name, order.payload)
            return
        if order.action == CATCH_UP and context.level >= Feature.MISSED_SCHEDULES:
            self._cron.change_catch_up(name, order.payload)
            return
        is_replaced = order.action == CANCEL and order.successor_id > 0
        if is_replaced and context.level >= Feature.REPLACED_SCHEDULES:
            self._hand_over(context, name, order.successor_id)
        self.cancel_timer(name)
        if order.action == CANCEL:
            return
        if order.id <= 0:
            return  # negative IDs are for delayed messages, and 0 means no timer
        if order.action == AT:
            timers = self._wall_timers
            due = order.time_ms
        else:
            timers = self._timers
            due = context.stamp + order.time_ms
        every_ms = order.every_ms if order.every_ms > 0 else None
        call = Delivery(order.name, order.method, len(order.payload), order.payload)
        timers.set(name, due, every_ms, *call)

    def _hand_over(self, context: Context, name: TimerName, successor_id: int) -> None:
        if (last := self._cron.hand_over(context, name, successor_id)) is not None:
            question, replacement = last
            self._fire(context, name, question, replacement.mark)

    def cancel_timer(self, name: TimerName) -> None:
        """Remove a timer, if it is set."""
        self._timers.pop(name)
        if self._wall_timers.pop(name) is not None:
            self._cron.forget(name)

    def due(self, wall_offset_ms: int | None) -> int | None:
        """Return the stamp at which the next timer is due, or None.

        `wall_offset_ms` is wall time minus log time, if known.
        """
        due = self._timers.next()
        wall_due = self._wall_timers.next()
        if wall_due is None or wall_offset_ms is None:
            return due
        if self._histories.needs_check:
            return 0
        wall_stamp = wall_due - wall_offset_ms
        return wall_stamp if due is None else min(due, wall_stamp)

    def tick(self, context: Context) -> list[FiredMessage]:
        """Fire the due timers and return the delayed messages among them.

        A periodic timer skips a firing if its previous message is still waiting.
        """
        delayed = []
        clocks = [(self._timers, context.stamp)]
        if context.clock is not None:
            wall_offset_ms, _ = context.clock
            clocks.append((self._wall_timers, context.stamp + wall_offset_ms))
            if self._histories.needs_check:
                self._rewind(context, context.stamp + wall_offset_ms)
        for timers, now in clocks:
            for _ in range(MAX_ENDED_PER_ENTRY):
                due = timers.next()
                if due is None or due > now:
                    break
                (key, id), timer = timers.take(now)
                call = timer.call
                repeats = timers is self._wall_timers and timer.every is not None
                if repeats and self._histories.is_repetition((key, id), due, now):
                    self._restore(context, (key, id), now)
                    continue
                has_period = repeats and timer.every != PARKED_MS
                if has_period and context.level >= Feature.MISSED_SCHEDULES:
                    self._histories.note_period((key, id), due, now)
                if id < 0:  # a delayed message, which was counted when it was sent
                    number = self._append(context, key, call)
                    mail = self._mail[slot_of(key), number]
                    delayed.append(FiredMessage(key, id, mail.id))
                elif (key, id) not in self._tables.mail_by_timer:
                    mark = ""
                    if self._cron.get((key, id)):
                        mark = mark_for(due) if call.method else self._cron.question_mark((key, id))
                    self._fire(context, (key, id), call, mark)
        return delayed

    def note_clock_set_back(self) -> None:
        """Make the next `tick` look for timers scheduled before the clock was set back."""
        self._histories.needs_check = bool(self._tables.timer_histories)

    def _rewind(self, context: Context, now_ms: int) -> None:
        """Reschedule a batch of timers whose next times came from a clock that was ahead."""
        for _ in range(MAX_ENDED_PER_ENTRY):
            name = self._histories.first_ahead(now_ms)
            if name is None:
                self._histories.needs_check = False
                return
            if self._cron.get(name) is None:
                self._histories.rewind_period(name, now_ms)
            elif (question := self._cron.rewind(name, now_ms)) is not None:
                self._fire(context, name, question, self._cron.question_mark(name))

    def _restore(self, context: Context, name: TimerName, now_ms: int) -> None:
        """Undo `_rewind` for one timer, because the clock has returned to its former time."""
        if self._cron.get(name) is None:
            self._histories.restore_period(name, now_ms)
        else:
            question = self._cron.restore(name)
            self._fire(context, name, question, self._cron.question_mark(name))

    def skipped_times(self, key: str) -> dict[str, bytes]:
        """Return the packed times that an actor's schedules skipped, by timer name."""
        histories = self._tables.timer_histories.items(*span(key))
        return {
            self._wall_timers[name].name: history.skipped
            for name, history in histories
            if history.skipped
        }

    def _fire(self, context: Context, name: TimerName, call: Delivery, mark: str = "") -> None:
        key, id = name
        self._backlog.add(call.size)
        self._append(context, key, call, timer_id=id, mark=mark)

    def timers_of(self, key: str) -> Iterator[tuple[ListedTimer, bytes | None]]:
        """Yield an actor's timers and delayed messages, each with any cron expression.

        A cron timer reports its last firing time until it receives the next one.
        """
        for timers in (self._timers, self._wall_timers):
            for name, timer in timers.items(*span(key)):
                is_wall_time = timers is self._wall_timers
                listed = ListedTimer(timer.name, timer.method, is_wall_time, timer.due, timer.every)
                cron = self._cron.get(name)
                if cron is None:
                    yield listed, None
                elif is_wall_time:  # else it is the question for its next time
                    yield listed._replace(due_ms=timer.due % PARKED_MS, every_ms=None), cron

    def timer_calls(self, is_wall_time: bool, start: TimerName) -> Iterator[TimerCall]:
        """Yield the timer calls of all actors on one of the two clocks, from `start` onward."""
        timers = self._wall_timers if is_wall_time else self._timers
        for (key, id), timer in timers.items(start):
            yield TimerCall(key, id, timer.name, timer.method, timer.payload)

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Return the message and timer state for the store's head."""
        head = {"last delayed": self._last_delayed}
        if self._histories.needs_check:  # snapshots of earlier feature levels must omit this key
            head["timers ahead"] = True
        return head

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._last_delayed = natural(head["last delayed"])
        self._histories.needs_check = "timers ahead" in head


# -- signal backlogs -----------------------------------------------------------------------
#
# Keeps one run's signals from using up its group's message capacity (`Feature.SIGNAL_BACKLOGS`).
#
# A signal for a queued or paused run remains a waiting message, possibly for days. Such a run is
# *flooded* once its signals take up as much capacity as the group has left, by count or by size,
# and then it rejects further signals. One run can therefore use half of the free capacity. Unlike a
# fixed share, this rule also leaves some capacity when several runs are flooded.
#
# A method's signal cannot be rejected once it is committed, so hosts learn about flooded runs the
# way they learn about full stores: from `IslandServices.full`.

MAX_REPORTED_RUNS: Final = 32
"""How many flooded runs a group reports to hosts. This is part of the feature level."""


class SignalBacklogs:
    """Counts the waiting signals of a group's queued and paused runs."""

    def __init__(self, tables: Tables, hosts: ActorHosts, backlog: Backlog) -> None:
        self._tables = tables
        self._rows = tables.signal_backlogs
        self._hosts = hosts
        self._backlog = backlog

    def add(self, run: RunKey, message_number: int, size: int) -> None:
        """Count a new signal, unless its run can read it and has no backlog."""
        row = self._rows.get(run)
        if row is None:
            if not self._is_stalled(run):
                return
            row = SignalBacklog(first_message=message_number)
        self._update(run, row._replace(signals=row.signals + 1, size=row.size + size))

    def remove(self, run: RunKey, message_number: int, size: int) -> None:
        """Stop counting a signal that is no longer waiting."""
        row = self._rows.get(run)
        if row is not None and message_number >= row.first_message:
            self._update(run, row._replace(signals=row.signals - 1, size=row.size - size))

    def is_flooded(self, run: RunKey) -> bool:
        """Return whether a run rejects new signals."""
        row = self._rows.get(run)
        return row is not None and self._fills_share(row) and self._is_stalled(run)

    def flooded_runs(self) -> list[RunKey]:
        """Return the runs that were flooded when their backlog last changed and still are."""
        candidates = first(self._tables.flooded_runs.items(), MAX_REPORTED_RUNS)
        return [run for _, run in candidates if self.is_flooded(run)]

    def _update(self, run: RunKey, row: SignalBacklog) -> None:
        if row.signals:
            self._rows.put(run, row._replace(was_flooded=self._fills_share(row)))
        else:
            self._rows.pop(run)

    def _fills_share(self, row: SignalBacklog) -> bool:
        max_waiting = self._hosts.deployment["max_waiting"]
        return self._backlog.would_fill(max_waiting, row.signals, row.size)

    def _is_stalled(self, run: RunKey) -> bool:
        record = self._tables.runs.get(run)
        return record is not None and record.state in (QUEUED, BLOCKED, PAUSED)
