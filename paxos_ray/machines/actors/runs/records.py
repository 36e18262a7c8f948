"""The runs of workflows, as a part of the store of their actors.

A run begins as a message with the run's id. From then until its end, only its host changes it, so
signals and cancellations are messages, too. Its journal and its output are two collections of the
actor, with negative numbers: they stay if the actor is deleted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from heapq import merge
from itertools import islice
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.limits.queues import ActorLimits
from paxos_ray.machines.actors.runs.expiry import RunExpiry
from paxos_ray.machines.actors.runs.families import Families, ParentId
from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.runs.old_output import OldOutput
from paxos_ray.machines.actors.runs.retained import HeldRuns
from paxos_ray.machines.actors.runs.shared_places import PlaceOwner, SharedPlaces
from paxos_ray.machines.actors.runs.steps import ActorSteps
from paxos_ray.machines.actors.runs.timer_runs import TimerRuns
from paxos_ray.machines.actors.schema.holders import RUN_HOLDER_LENGTH, holder_of_run
from paxos_ray.machines.actors.schema.item_rows import (
    END,
    EVERYTHING,
    ITEM_BYTES,
    ItemsRow,
    PageRequest,
)
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.actors.schema.limit_rows import NO_BOUND
from paxos_ray.machines.actors.schema.rows import (
    AT,
    CANCEL,
    DEAD,
    HANDLED,
    NO_TIMER,
    AttemptRow,
    Delivery,
    Mail,
    TimerRow,
)
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    CANCELLED,
    COMPLETED,
    CONTINUED,
    ENDED,
    FAILED,
    FOR_RUNS,
    HELD,
    HELD_NOTE,
    NOTE,
    OFFER,
    PAUSED,
    QUEUED,
    RESET_ENDING,
    RESUME_RUN,
    RUN_ENDED,
    RUN_TIMER,
    RUNNING,
    SIGNAL_RUN,
    STATES,
    UNCHANGED,
    OutputEnd,
    RunPage,
    RunRecord,
    RunRow,
    collections_of,
    topic,
)
from paxos_ray.machines.actors.schema.step_rows import StepOrder
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.actors.turns.mail import ActorMail
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

KEEP_RUNS_S: Final = 86_400.0
"""How long a run is kept by default, after it has completed or was cancelled."""

MAX_LATE_SIGNALS: Final = 1_000
"""See `ActorRuns.add_late_signal`. It is part of `Feature.JOURNALS_2`."""

_FINAL: Final = COMPLETED, CANCELLED  # a failed run can be retried
_TIMER_ID: Final = 1  # those that hosts choose are far higher
_WOKEN_PER_ENTRY: Final = 200
_MAX_KEEP_MS: Final = 1 << 50  # `keep_runs_s` can be infinite
_RUN_BYTES: Final = 5 * ITEM_BYTES  # of a record and its indexes
_NO_ARGUMENTS: Final = b"\x80\x05)}\x86."  # the pickle of ((), {})
_DROPPED: Final = "it was cancelled or dropped before it began, or its method is no workflow now"


class ActorRuns:
    """The runs of one group. The store sets the `island`."""

    __slots__ = (
        *("_active", "_by_state", "_expiry", "_held", "_hosts", "_items", "_last", "_mail"),
        *("_of_timers", "_open", "_places", "_runs", "_to_resume", "_unread", "_size_bytes"),
        *("families", "held_count", "island", "limits", "max_runs", "old_output", "steps"),
    )

    island: IslandServices

    def __init__(self, hosts: ActorHosts, mail: ActorMail, items: ActorItems) -> None:
        self._hosts = hosts
        self._mail = mail
        self._items = items
        self._held = HeldRuns()
        self.families = Families()
        self.old_output = OldOutput(items)
        self._of_timers = TimerRuns()
        self._places = SharedPlaces()
        self.max_runs = NO_BOUND
        self.limits = ActorLimits()
        self.steps = ActorSteps(self.limits)
        self._runs: Pages[tuple[str, str], Fields] = Pages()  # `RunRecord` by key and id
        self._expiry = RunExpiry()
        self._unread: Pages[tuple[str, str], Fields] = Pages()  # the number of such signals, if any
        self._last = 0  # the number of the latest run
        self._size_bytes = 0
        # These follow from the records.
        self._by_state: Pages[tuple[str, int], tuple[str, str]] = Pages()  # and by number
        self.held_count = 0  # of the runs that wait for `max_runs`
        self._active: Pages[str, str] = Pages()  # the run that occupies each actor
        self._to_resume: Pages[tuple[int, str], str] = Pages()  # by slot and key
        self._open: Pages[str, None] = Pages()  # the holders of those that are not final

    @property
    def size_bytes(self) -> int:
        """About the memory of the records of runs and steps."""
        parts = self.steps, self.limits, self.families, self._places
        return self._size_bytes + sum(part.size_bytes for part in parts)

    @property
    def last_number(self) -> int:
        """The number of the latest run."""
        return self._last

    @property
    def begun_count(self) -> int:
        """The number of runs that count towards `max_runs`."""
        return len(self._active) - self.held_count

    def get(self, key: str, id: str) -> RunRecord | None:
        """A run, if it is known."""
        fields = self._runs.get((key, id))
        return None if fields is None else RunRecord._make(fields)

    def active(self, key: str) -> str:
        """The id of the actor's run that has begun and not ended; empty if there is none."""
        id: str = self._active.get(key, "")
        return id

    def held_run(self, key: str) -> RunRecord | None:
        """The actor's run, if that waits for `max_runs`."""
        run = self.get(key, self.active(key))
        return run if run is not None and run.state == HELD else None

    def paused_ahead(self, queued: RunRecord) -> RunRecord | None:
        """A paused run without which this one cannot begin: that of its actor, or the latest of
        those that fill `max_runs`."""
        ahead = self.get(queued.key, self.active(queued.key))
        if ahead is None or ahead.state != HELD:
            return ahead if ahead is not None and ahead.state == PAUSED else None
        if self._by_state.count((PAUSED, 0), (PAUSED, maxsize)) < self.max_runs:
            return None
        return next(self.listed([PAUSED], before=maxsize), None)

    def unread(self, run: RunRecord) -> int:
        """The number of signals that a run has accepted, and that its method has not taken. Those
        that are still on their way do not count."""
        count: int = self._unread.get((run.key, run.id), (0,))[0]
        return count + len(run.signals)

    def holder(self, key: str, id: str) -> str:
        """The holder that stands for a run."""
        return holder_of_run(self._hosts.group_id, key, id)

    def parent_id(self, run: RunRecord) -> ParentId:
        """That by which the children of a run know it."""
        return self._hosts.group_id, run.number

    def is_open(self, holder: str) -> bool:
        """Whether the run of a holder is one of these, and can go on or be retried."""
        return holder[:RUN_HOLDER_LENGTH] in self._open

    def waiting_signals(self, key: str, id: str) -> Iterator[bytes]:
        """The payloads of the signals that are on their way to a run."""
        return (payload for _, payload in self._numbered_signals(key, id))

    def _numbered_signals(self, key: str, id: str) -> Iterator[tuple[int, bytes]]:
        for number, mail in self._mail.waiting(slot_of(key)):
            if (mail.method, mail.key, mail.id) == (SIGNAL_RUN, key, id):
                yield number, mail.payload

    def counts(self) -> dict[str, int]:
        """The number of runs in each state that has any."""
        if not self._runs:
            return {}
        counts: dict[str, int] = {}
        for state in STATES:
            count = self._by_state.count((state, 0), (state, maxsize))
            if state == QUEUED:
                count += self.held_count
            if count:
                counts[state] = count
        return counts

    def listed(self, states: list[str], before: int) -> Iterator[RunRecord]:
        """The runs in these states with numbers below `before`, the latest first."""

        def numbered(state: str) -> Iterator[tuple[int, tuple[str, str]]]:
            rows = self._by_state.items((state, 0), (state, before), reverse=True)
            return ((number, name) for (_, number), name in rows)

        if QUEUED in states:
            states = [*states, HELD]
        by_state = [numbered(state) for state in dict.fromkeys(states)]
        for _, name in merge(*by_state, reverse=True):
            yield RunRecord._make(self._runs[name])

    def page(self, run: RunRecord, is_output: bool, start: int, limit_bytes: int) -> RunPage:
        """The entries or the output of a run, from the index `start` on."""
        journal, output = collections_of(run)
        collection = output if is_output else journal
        total = run.outputs if is_output else run.entries
        first_key = encode_key(min(start, total))
        request = PageRequest(collection, first_key, END, reverse=False, limit_bytes=limit_bytes)
        page = self._items.page(run.key, request, limit_bytes)
        rows = [item.packed for item in page.items]
        size = self._items.size(run.key, journal) + self._items.size(run.key, output)
        return RunPage(run.method, run.state, total, size - self.old_output.of(run).size, rows)

    def output_end(self, run: RunRecord, limit_bytes: int) -> OutputEnd:
        """The end of a run's output, within `limit_bytes`."""
        if not run.outputs:
            return []
        _, output = collections_of(run)
        request = PageRequest(output, "", END, reverse=True, limit_bytes=limit_bytes)
        (last,) = self._items.page(run.key, request, limit_bytes=0).items
        if len(last.packed) > limit_bytes:
            return len(last.packed)
        if not last.packed.endswith(RESET_ENDING):
            return [last.packed]
        return [item.packed for item in self._items.page(run.key, request, limit_bytes).items]

    # -- changes ------------------------------------------------------------------------------

    def start(self, context: Context, key: str, id: str, call: Delivery, digest: bytes) -> int:
        """Create a run. Returns the number of its message."""
        run = self._new(context, key, id, call.method, digest)
        self._replace(context, None, run._replace(payload=call.payload))
        return self._mail.add_for_run(context, key, id, call)

    def retry(self, context: Context, run: RunRecord, options: bytes = _NO_ARGUMENTS) -> None:
        """Queue a failed run again. Its host gets the `options` in place of arguments."""
        self._of_timers.remove(run)
        self.families.lift((run.key, run.id))
        if context.level >= Feature.RETRIED_CHILDREN:
            self.families.count_retry((run.key, run.id))
        # A run that has begun has its arguments in its journal.
        payload = options if run.entries else run.payload
        queued = run._replace(state=QUEUED, note="", payload=payload, signals=())
        if context.level >= Feature.JOURNALS_2:  # see `_was_retried`
            queued = queued._replace(changed_ms=max(wall_ms(context), run.created_ms + 1))
        self._replace(context, run, queued)
        signals = [*run.signals, *self._take_back_signals(context, run)]
        self.send(context, run.key, run.id, run.method, payload)
        for signal in signals:
            self.send(context, run.key, run.id, SIGNAL_RUN, signal)
        if self.held_run(run.key) is not None and self._has_guest(run.key):
            self.admit(context, [run.key])

    def _take_back_signals(self, context: Context, run: RunRecord) -> list[bytes]:
        """Remove the signals that were on their way when a run failed. If they were sent again only
        when their host has dropped them, later ones could overtake them."""
        if context.level < Feature.ORDERED_RETRIES:
            return []
        slot = slot_of(run.key)
        waiting = list(self._numbered_signals(run.key, run.id))
        for number, _ in waiting:
            self._mail.finish(context, AttemptRow(slot, number, HANDLED))
        return [payload for _, payload in waiting]

    def send(self, context: Context, key: str, id: str, method: str, payload: bytes = b"") -> None:
        """Add a message for a run."""
        call = Delivery(NO_TIMER, method, len(payload), payload)
        self._mail.add_for_run(context, key, id, call)

    def apply(self, context: Context, row: RunRow) -> None:
        """Apply the row of a commit. A call, a timer or a plain message creates its run so."""
        old = self.get(row.key, row.id)
        if row.state == NOTE:
            if old is not None and old.entries:  # it may have been deleted, and started anew
                self._add_notes(context, old, row.entries)
            return
        run = old
        if run is None:
            run = self._new(context, row.key, row.id, row.method, digest=b"")
        is_start = run.state == QUEUED and row.state == RUNNING
        if is_start and self.max_runs and self._must_wait(run):
            row = row._replace(state=HELD, note=HELD_NOTE)
        journal, output = collections_of(run)
        for order in map(StepOrder._make, row.orders):
            resets = self.steps.apply(run.key, run.id, order, wall_ms(context))
            row = row._replace(output=row.output + resets)
        is_continued = row.state == CONTINUED
        if is_continued:
            self.limits.withdraw_run(run.key, run.id)
            self.steps.end_run(run.key, run.id, wall_ms(context), keeps_checkpoints=False)
            self._clear(run, journal)
            run = run._replace(entries=0)
            row = row._replace(state=RUNNING)
        if row.unread != UNCHANGED:
            self._set_unread(run, row.unread)
        entries = self._append(run, journal, run.entries, row.entries)
        outputs = self._append(run, output, run.outputs, row.output)
        new = run._replace(
            changed_ms=wall_ms(context),
            state=row.state,
            note=row.note,
            steps=run.steps + row.steps,
            entries=entries,
            outputs=outputs,
            payload=row.reply,
        )
        if is_continued and context.level >= Feature.DROPPED_OUTPUT:
            self.old_output.note_continuation(new)
        self.old_output.make_room(new)
        self._replace(context, old, new)
        if is_start and self.held_count and new.state == RUNNING:
            self.admit(context, self._actors_of_guests(new))
        timer = TimerRow(row.slot, row.key, _TIMER_ID, CANCEL)
        if row.wake_ms:
            due = b"%d" % row.wake_ms
            timer = timer._replace(action=AT, time_ms=row.wake_ms, method=RUN_TIMER, payload=due)
        self._mail.order_timer(context, timer)
        if row.output and row.state not in ENDED:  # when the run ends, `_replace` publishes this
            context.publish(topic(row.key, row.id), topic(row.key, row.id))

    def add_output(self, context: Context, key: str, id: str, rows: tuple[bytes, ...]) -> None:
        """Add the output of a detached step."""
        run = self.get(key, id)
        if run is not None and rows:
            _, output = collections_of(run)
            outputs = self._append(run, output, run.outputs, rows)
            new = run._replace(outputs=outputs, changed_ms=wall_ms(context))
            self.old_output.make_room(new)
            self._replace(context, run, new)
            context.publish(topic(key, id), topic(key, id))

    def before_attempt(self, context: Context, attempt: AttemptRow) -> AttemptRow:
        """End a run whose message is removed although it has not begun. It takes the place of a
        dead message, so this returns the attempt as the mail is to note it."""
        if not self._last:
            return attempt  # the group has never had a run
        mail = self._mail.get(attempt.slot, attempt.number)
        if mail is None or attempt.outcome not in (HANDLED, DEAD):
            return attempt
        if mail.method in FOR_RUNS:
            if mail.method == SIGNAL_RUN and attempt.outcome == DEAD:
                self.keep_signal(context, mail.key, mail.id, mail.payload)
            return attempt._replace(outcome=HANDLED)
        run = self.get(mail.key, mail.id)
        if run is None:
            return attempt
        if run.state != QUEUED:
            self._note_timer(context, run, mail)
            return attempt
        if attempt.outcome == DEAD:
            state = FAILED
            note = attempt.error
        else:
            state = CANCELLED
            note = _DROPPED
        # The payload of an ended run with a journal counts as its reply, and there is none. Without
        # a journal, the arguments stay for a retry.
        payload = b"" if run.entries else run.payload
        now_ms = wall_ms(context)
        ended = run._replace(state=state, note=note, payload=payload, changed_ms=now_ms)
        self._replace(context, run, ended)
        return attempt._replace(outcome=HANDLED)

    def resume(self, context: Context, slot: int) -> None:
        """Have the new owner of a slot load the runs whose steps were under way, and those that its
        code might fit: rule "resumed steps"."""
        for (_, key), id in self._to_resume.items((slot, ""), (slot + 1, "")):
            self.send(context, key, id, RESUME_RUN)

    def admit(self, context: Context, keys: Sequence[str]) -> None:
        """Let the runs of these actors begin if they wait for `max_runs`, and then their guests."""
        waiting = deque(keys)
        while waiting:
            if (run := self.held_run(waiting.popleft())) is not None:
                admitted = run._replace(state=RUNNING, note="", changed_ms=wall_ms(context))
                self._replace(context, run, admitted)
                self.send(context, run.key, run.id, RESUME_RUN)
                waiting += self._actors_of_guests(run)

    def share_place(self, context: Context, guest: RunRecord, owner: RunRecord) -> None:
        """See `shared_places`."""
        if guest.state not in _FINAL:
            self._places.add((guest.key, guest.id), PlaceOwner(owner.key, owner.id, owner.number))
            if owner.state in BEGUN and guest.state != FAILED:
                self.admit(context, [guest.key])

    def wake_waiting(self, context: Context) -> None:
        """Wake the first of the runs and steps for which their limits have room."""
        for _ in range(_WOKEN_PER_ENTRY):
            if not self._can_admit():
                break
            _, (key, _) = next(self._by_state.items((HELD, 0), (HELD, maxsize)))
            self.admit(context, [key])
        for key, id, step in islice(self.limits.offer(), _WOKEN_PER_ENTRY):
            self.send(context, key, id, OFFER, step.encode(errors="surrogatepass"))

    def _must_wait(self, run: RunRecord) -> bool:
        """For `max_runs`. A run that is ahead of a guest at its actor passes the limit, too."""
        if not self.held_count and self._has_room():
            return False
        return not self._has_guest(run.key)

    def _has_guest(self, key: str) -> bool:
        """Whether a run of this actor can use the place of an owner now."""
        for guest, owner in self._places.owners_for(key):
            found = self.get(owner.key, owner.id)
            has_place = found is not None and found.number == owner.number and found.state in BEGUN
            if has_place and not self._has_failed(guest):
                return True
        return False

    def _actors_of_guests(self, owner: RunRecord) -> list[str]:
        guests = self._places.guests_of(owner.number)
        return [key for key, id in guests if not self._has_failed((key, id))]

    def _has_failed(self, name: tuple[str, str]) -> bool:
        return RunRecord._make(self._runs[name]).state == FAILED

    def _has_room(self) -> bool:
        return not self.max_runs or self.begun_count < self.max_runs

    def _can_admit(self) -> bool:
        return self.held_count > 0 and self._has_room()

    def hold(self, holder: str, key: str, id: str) -> None:
        """Keep a run until this holder lets go."""
        self._held.add(holder, key, id)

    def is_held_by_run(self, key: str, id: str) -> bool:
        """Whether another run holds it, and not only a step."""
        return RUN_HOLDER_LENGTH in map(len, self._held.holders(key, id))

    def release(self, holder: str, kept: Sequence[str]) -> bool:
        """See `HeldRuns.release`. Returns whether a `tick` is due now."""
        self._held.release(holder, kept)
        return self._held.is_releasing

    def pass_on_order(self, run: RunRecord) -> None:
        """Have the children of a run cancelled, if an order waits for that: see `families`."""
        if (order := self.families.take_effect((run.key, run.id))) is not None:
            self.island.cancel_children(self.parent_id(run), order.force)

    def delete(self, context: Context, run: RunRecord) -> None:
        """Remove a run that has ended."""
        if run.state not in _FINAL:
            self._close(context, run)
        self._held.remove(run.key, run.id)
        self.families.remove((run.key, run.id))
        self.island.values.drop(context, self.holder(run.key, run.id))
        self._unindex(run)
        self._size_bytes -= _size(run)
        del self._runs[run.key, run.id]
        self._expiry.times.cancel((run.key, run.id))
        self._set_unread(run, 0)
        self.old_output.remove(run)
        for collection in collections_of(run):
            self._clear(run, collection)

    def due(self) -> int | None:
        """The stamp at which there is work for `tick`."""
        if self.families.is_sweeping:
            return 0
        if not self._last:  # the group has never had a run
            return self.limits.due()
        if self._held.is_releasing or self._can_admit():
            return 0
        due = [each for each in (self._expiry.due(), self.limits.due()) if each is not None]
        return min(due, default=None)

    def tick(self, context: Context) -> None:
        """Remove some of the runs that have expired. One that is held waits for `release`."""
        self.limits.tick(context.stamp)
        self.wake_waiting(context)
        for name in self._held.take_freed():
            is_final = RunRecord._make(self._runs[name]).state in _FINAL
            if is_final and name not in self._expiry.times:  # it has expired while it was held
                self._expiry.set(name, context.stamp)
        for name in self._expiry.take_expired(context, partial(self._left_ms, context)):
            if not self._held.is_held(*name):
                self.delete(context, RunRecord._make(self._runs[name]))

    def _left_ms(self, context: Context, name: tuple[str, str]) -> int:
        ended_ms = RunRecord._make(self._runs[name]).changed_ms
        return ended_ms + self._keep_ms - wall_ms(context)

    @property
    def _keep_ms(self) -> int:
        keep_s: Any = self._hosts.deployment.get("keep_runs_s", KEEP_RUNS_S)
        return int(min(1000 * keep_s, _MAX_KEEP_MS))

    @contextmanager
    def changing_deployment(self, context: Context) -> Iterator[None]:
        """Within this, another deployment may become the current one."""
        former_ms = self._keep_ms if self._last else 0
        yield
        if former_ms and self._keep_ms < former_ms:
            self._expiry.begin_sweep(context)

    def keep_signal(self, context: Context, key: str, id: str, payload: bytes) -> None:
        """Keep a signal that came after the end of its run: for a retry, or as unread."""
        run = self.get(key, id)
        if run is None:
            return
        if run.state == FAILED:
            self._replace(context, run, run._replace(signals=(*run.signals, payload)))
        elif run.state == QUEUED and _was_retried(context, run):
            self.send(context, key, id, SIGNAL_RUN, payload)
        elif run.state in ENDED and context.level >= Feature.JOURNALS_2:
            self._set_unread(run, self.unread(run) + 1)
            self._add_notes(context, run, (_unread_entry(payload),))

    def add_late_signal(self, context: Context, run: RunRecord, payload: bytes) -> None:
        """A method has signalled a run that had ended. It gets no error, and may go on for ever. So
        the signal is only counted if the island is full, or the run has many unread ones."""
        if self.unread(run) < MAX_LATE_SIGNALS and OVER_QUOTA not in self.island.full():
            self.keep_signal(context, run.key, run.id, payload)
        else:
            self._set_unread(run, self.unread(run) - len(run.signals) + 1)

    def _note_timer(self, context: Context, run: RunRecord, start: Mail) -> None:
        """A message has started a run, which may have ended in the same commit."""
        if context.level < Feature.JOURNALS_2 or run.state in _FINAL:
            return
        if start.timer_id and self._mail.is_periodic(start):
            self._of_timers.add(run, start.timer_name)
            if run.state == FAILED:
                self._limit_failures(context, run)

    def _await_retry_of_parent(self, failed: RunRecord) -> None:
        """The retries that a parent has had so far do not concern this failure of its child."""
        link = self.families.link_of((failed.key, failed.id))
        if link is not None and (store := self.island.stores.get(link.group)) is not None:
            made = store.count_retries((link.key, link.id))
            self.families.plan_retry((failed.key, failed.id), due=made + 1)

    def _limit_failures(self, context: Context, failed: RunRecord) -> None:
        if (id := self._of_timers.note_failure(failed)) is not None:
            self.delete(context, RunRecord._make(self._runs[failed.key, id]))

    def _set_unread(self, run: RunRecord, count: int) -> None:
        if count > 0:
            self._unread[run.key, run.id] = (count,)
        else:
            self._unread.pop((run.key, run.id), None)

    def _add_notes(self, context: Context, run: RunRecord, notes: tuple[bytes, ...]) -> None:
        journal, _ = collections_of(run)
        entries = self._append(run, journal, run.entries, notes)
        self._replace(context, run, run._replace(entries=entries))

    def _clear(self, run: RunRecord, collection: int) -> None:
        removal = ItemsRow(
            slot=0,
            key=run.key,
            collection=collection,
            version=0,
            is_draft=False,
            removed=(EVERYTHING,),
            keys=(),
            items=(),
        )
        self._items.apply(removal)

    def _new(self, context: Context, key: str, id: str, method: str, digest: bytes) -> RunRecord:
        self._last += 1
        self._open[self.holder(key, id)] = None
        now_ms = wall_ms(context)
        return RunRecord(key, id, self._last, method, digest, created_ms=now_ms, changed_ms=now_ms)

    def _close(self, context: Context, run: RunRecord) -> None:
        """A run can neither go on nor be retried any more."""
        self._of_timers.remove(run)
        self._places.remove((run.key, run.id))
        self.steps.end_run(run.key, run.id, wall_ms(context), keeps_checkpoints=False)
        holder = self.holder(run.key, run.id)
        self._open.pop(holder, None)
        self.island.release(context, holder)

    def _append(self, run: RunRecord, collection: int, count: int, items: tuple[bytes, ...]) -> int:
        """Add items to a journal or an output that has `count` of them. Returns its new length."""
        if items:
            keys = tuple(map(encode_key, range(count, count + len(items))))
            addition = ItemsRow(
                slot_of(run.key),
                run.key,
                collection,
                version=0,
                is_draft=False,
                removed=(),
                keys=keys,
                items=items,
            )
            self._items.apply(addition)
        return count + len(items)

    def _replace(self, context: Context, old: RunRecord | None, new: RunRecord) -> None:
        """Store a record. If its state is new, update the indexes and the expiry, and publish the
        end of the run."""
        self._runs[new.key, new.id] = tuple(new)
        self._size_bytes += _size(new)
        if old is not None:
            self._size_bytes -= _size(old)
            if old.state == new.state:
                return
            self._unindex(old)
        self._index(new)
        if new.state in ENDED or new.state == PAUSED:
            self.limits.withdraw_run(new.key, new.id)  # it would never use an offer
            self.pass_on_order(new)
        if new.state in _FINAL:  # a failed run stays until it is retried or deleted
            self._close(context, new)
            self._expiry.set((new.key, new.id), context.stamp + self._keep_ms)
        elif new.state == FAILED:
            self.steps.end_run(new.key, new.id, wall_ms(context), keeps_checkpoints=True)
            if context.level >= Feature.RETRIED_CHILDREN:
                self._await_retry_of_parent(new)
            self._limit_failures(context, new)
        if new.state in ENDED:
            for key in (RUN_ENDED, topic(new.key, new.id)):
                context.publish(topic(new.key, new.id), key)

    def _index(self, run: RunRecord) -> None:
        self._by_state[run.state, run.number] = run.key, run.id
        self.held_count += run.state == HELD
        if run.state != QUEUED and run.state not in ENDED:
            self._active[run.key] = run.id
        if run.state in (RUNNING, PAUSED):
            self._to_resume[slot_of(run.key), run.key] = run.id

    def _unindex(self, run: RunRecord) -> None:
        del self._by_state[run.state, run.number]
        self.held_count -= run.state == HELD
        if self.active(run.key) == run.id:
            del self._active[run.key]
            self._to_resume.pop((slot_of(run.key), run.key), None)

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Before the first run, limit or child there is none."""
        snapshot = self.limits.snapshot() | self.families.snapshot()
        if self.max_runs:
            snapshot["max runs"] = self.max_runs
        if not self._last:
            return snapshot
        snapshot["runs"] = self._last, Frozen(self._runs), self._expiry.times.frozen()
        if self._unread:  # snapshots of earlier feature levels must not have this key
            snapshot["unread signals"] = Frozen(self._unread)
        snapshot |= self._held.snapshot() | self._of_timers.snapshot() | self._places.snapshot()
        snapshot |= self._expiry.snapshot() | self.old_output.snapshot()
        return snapshot | self.steps.snapshot()

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        self.max_runs = natural(snapshot.get("max runs", NO_BOUND))
        self.limits.load(snapshot)
        self._of_timers.load(snapshot)
        if "runs" in snapshot:
            last, runs, expiry = snapshot["runs"]
            self._last = natural(last)
            self._runs = load_rows(runs, len(RunRecord._fields))
            self._expiry.load(snapshot, expiry)
            for run in (RunRecord._make(fields) for _, fields in self._runs.items()):
                self._index(run)
                self._size_bytes += _size(run)
                if run.state not in _FINAL:
                    self._open[self.holder(run.key, run.id)] = None
                if run.state == FAILED:
                    self._of_timers.note_failure(run)
        self._held.load(snapshot)
        self._places.load(snapshot)
        self.old_output.load(snapshot)
        self.families.load(snapshot)
        self.steps.load(snapshot)
        if "unread signals" in snapshot:
            self._unread = load_rows(snapshot["unread signals"], 1)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        parts = self._runs, self._by_state, self._active, self._to_resume, self._expiry, self.limits
        others = self._unread, self._held, self._open, self._of_timers, self._places, self.steps
        return any(part.let_go() for part in (self.families, *parts, *others, self.old_output))


def _was_retried(context: Context, queued: RunRecord) -> bool:
    """If not, a queued run is a new one, and a signal from before its start is not for it."""
    has_changed = context.level >= Feature.JOURNALS_2 and queued.changed_ms > queued.created_ms
    return queued.entries > 0 or has_changed


def _unread_entry(signal: bytes) -> bytes:
    """The pickle of `("unread", "", signal)`, an entry of a journal. It is put together here, since
    `pickle` need not write the same bytes on all citizens."""
    return b"\x80\x05\x8c\x06unread\x8c\x00B%b%b\x87." % (len(signal).to_bytes(4, "little"), signal)


def _size(run: RunRecord) -> int:
    return _RUN_BYTES + sum(map(len, (run.key, run.id, run.note, run.payload, *run.signals)))


def wall_ms(context: Context) -> int:
    """The time of the wall clock, according to the log."""
    offset_ms, _ = context.clock or (0, b"")
    return context.stamp + offset_ms
