"""The runs of workflows, as a part of the store of their actors.

A run begins as a message with the run's id. From then until its end, only its host changes it, so
signals and cancellations are messages, too.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from heapq import merge
from itertools import islice
from sys import maxsize
from typing import Any, Final

from paxos_ray.machines.actors.limits.admission import AdmissionQueue
from paxos_ray.machines.actors.limits.permits import ActorPermits
from paxos_ray.machines.actors.limits.requests import StepRequests
from paxos_ray.machines.actors.limits.run_limit import RunLimit
from paxos_ray.machines.actors.runs.attributes import Attributes
from paxos_ray.machines.actors.runs.dependencies import RUN_HANDLE, Dependencies
from paxos_ray.machines.actors.runs.expiry import RunExpiry
from paxos_ray.machines.actors.runs.failures import Failures
from paxos_ray.machines.actors.runs.families import Families
from paxos_ray.machines.actors.runs.island_services import IslandServices
from paxos_ray.machines.actors.runs.journals import Journals
from paxos_ray.machines.actors.runs.retained import RetainedRuns
from paxos_ray.machines.actors.runs.search import RunSearch
from paxos_ray.machines.actors.runs.shared_places import SharedPlaces
from paxos_ray.machines.actors.runs.steps import ActorSteps
from paxos_ray.machines.actors.runs.timer_runs import TimerRuns
from paxos_ray.machines.actors.runs.values import STORED, stored_keys
from paxos_ray.machines.actors.runs.versions import RunVersions
from paxos_ray.machines.actors.runs.wall_clock import wall_ms
from paxos_ray.machines.actors.schema.attribute_rows import NO_ATTRIBUTES, RunAttributes
from paxos_ray.machines.actors.schema.failure_messages import HANDLER_PREFIX, arguments_for
from paxos_ray.machines.actors.schema.family_rows import ParentId, PlaceOwner
from paxos_ray.machines.actors.schema.holders import (
    RUN_HOLDER_LENGTH,
    TAG_LENGTH,
    holder_of_run,
    tag_of,
)
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS
from paxos_ray.machines.actors.schema.rows import (
    AT,
    DEAD,
    HANDLED,
    NO_TIMER,
    UNREADABLE,
    AttemptRow,
    Delivery,
    Mail,
    TimerRow,
)
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    BLOCKED,
    BLOCKED_NOTE,
    CANCEL_RUN,
    CANCELLED,
    CONTINUED,
    END_RUN,
    ENDED,
    FAILED,
    FINAL,
    FOR_RUNS,
    NO_OPTIONS,
    NOTE,
    OFFER,
    PAUSED,
    QUEUED,
    RESUME_RUN,
    RUN_ENDED,
    RUN_TIMER,
    RUNNING,
    SIGNAL_RUN,
    STATES,
    UNCHANGED,
    RunKey,
    RunRecord,
    RunRow,
    RunVersion,
    topic,
)
from paxos_ray.machines.actors.schema.step_rows import StepOrder
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.actors.turns.mail import ActorMail
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.table import span

MAX_LATE_SIGNALS: Final = 1_000
"""See `ActorRuns.add_late_signal`. It is part of `Feature.JOURNALS_2`."""

_TIMER_ID: Final = 1  # those that hosts choose are far higher
_WOKEN_PER_ENTRY: Final = 200
_DROPPED: Final = "it was cancelled or dropped before it began, or its method is no workflow now"


class ActorRuns:
    """The runs of one group. The store sets the `island`, and the name of the `group`."""

    __slots__ = (
        *("_expiry", "_hosts", "_last", "_mail", "_of_timers", "_places", "_runs", "_tables"),
        *("families", "island", "journals", "requests", "retained", "steps", "versions"),
        *("_limit", "_permits", "admission", "attributes", "failures", "group", "search"),
        "dependencies",
    )

    island: IslandServices
    group: str

    def __init__(
        self,
        tables: Tables,
        hosts: ActorHosts,
        mail: ActorMail,
        items: ActorItems,
        permits: ActorPermits,
    ) -> None:
        self._tables = tables
        self._runs = tables.runs
        self._hosts = hosts
        self._mail = mail
        self._expiry = RunExpiry(tables, hosts)
        self._of_timers = TimerRuns(tables)
        self._places = SharedPlaces(tables)
        self._last = 0  # the number of the latest run
        self.attributes = Attributes(tables)
        self.families = Families(tables)
        self.journals = Journals(tables, items)
        self.admission = AdmissionQueue(tables, permits)
        self.requests = StepRequests(tables, permits, self.admission)
        self.retained = RetainedRuns(tables)
        self.search = RunSearch(tables)
        self.steps = ActorSteps(tables, permits)
        self.versions = RunVersions(tables, hosts)
        self.failures = Failures(hosts, self.versions)
        self.dependencies = Dependencies(tables, hosts, mail, self.families, self.failures)
        self._permits = permits
        self._limit = RunLimit(tables, permits, self.admission)

    @property
    def blocked_count(self) -> int:
        """The number of runs that wait for `max_runs`."""
        return self._tables.runs_per_state.get(BLOCKED, 0)

    @property
    def last_number(self) -> int:
        """The number of the latest run."""
        return self._last

    def get(self, key: str, id: str) -> RunRecord | None:
        """A run, if it is known."""
        return self._runs.get((key, id))

    def active(self, key: str) -> str:
        """The id of the actor's run that has begun and not ended; empty if there is none."""
        _, id = self._tables.active_runs.get(key) or ("", "")
        return id

    def blocked_run(self, key: str) -> RunRecord | None:
        """The actor's run, if that waits for `max_runs`."""
        run = self.get(key, self.active(key))
        return run if run is not None and run.state == BLOCKED else None

    def paused_ahead(self, queued: RunRecord) -> RunRecord | None:
        """A paused run without which this one cannot begin: that of its actor, or the latest of
        those that fill `max_runs`."""
        ahead = self.get(queued.key, self.active(queued.key))
        if ahead is None or ahead.state != BLOCKED:
            return ahead if ahead is not None and ahead.state == PAUSED else None
        paused = self._tables.runs_per_state.get(PAUSED, 0)
        if not 0 < self._permits.bounds_of(MAX_RUNS).at_once <= paused:
            return None
        return next(self.listed([PAUSED], before=maxsize), None)

    def unread(self, run: RunRecord) -> int:
        """The number of signals that a run has accepted, and that its method has not taken. Those
        that are still on their way do not count."""
        count = self._tables.unread_signals.get((run.key, run.id))
        return (0 if count is None else count.value) + len(run.signals)

    def holder(self, key: str, id: str) -> str:
        """The holder that stands for a run."""
        return holder_of_run(self._hosts.group_id, key, id)

    def parent_id(self, run: RunRecord) -> ParentId:
        """That by which the children of a run know it."""
        return self._hosts.group_id, run.number

    def is_open(self, holder: str) -> bool:
        """Whether the run of a holder is one of these, and can go on or be retried."""
        has_run = holder[TAG_LENGTH:RUN_HOLDER_LENGTH] in self._tables.open_runs
        return has_run and holder[:TAG_LENGTH] == tag_of(self._hosts.group_id)

    def counts(self) -> dict[str, int]:
        """The number of runs in each state that has any."""
        counts: dict[str, int] = {}
        for state in STATES:
            count = self._tables.runs_per_state.get(state, 0)
            if state == QUEUED:
                count += self.blocked_count
            if count:
                counts[state] = count
        return counts

    def listed(self, states: list[str], before: int) -> Iterator[RunRecord]:
        """The runs in these states with numbers below `before`, the latest first."""

        def numbered(state: str) -> Iterator[tuple[int, tuple[str, str]]]:
            rows = self._tables.runs_by_state.items((state, 0), (state, before), reverse=True)
            return ((number, name) for (_, number), name in rows)

        if QUEUED in states:
            states = [*states, BLOCKED]
        by_state = [numbered(state) for state in dict.fromkeys(states)]
        for _, name in merge(*by_state, reverse=True):
            yield self._runs[name]

    # -- changes ------------------------------------------------------------------------------

    def start(self, context: Context, key: str, id: str, call: Delivery, digest: bytes) -> int:
        """Create a run. Returns the number of its message."""
        run = self._new(context, key, id, call.method, digest)
        self._replace(context, None, run._replace(payload=call.payload))
        if STORED in call.payload:
            self._share_values(context, (key, id), call.payload)
        return self._mail.add_for_run(context, key, id, call)

    def set_attributes(self, context: Context, name: RunKey, attributes: RunAttributes) -> None:
        """Give a run its attributes: in the entry that has created it, or before it exists."""
        if (indexed := self._runs.get(name)) is not None:
            self.search.remove(indexed, self.attributes.of(name))
            self.search.add(indexed, attributes)
        with self._limit.changing_attributes(name):
            self.attributes.put(name, attributes)

    def retry(
        self, context: Context, run: RunRecord, may_move: bool, options: bytes = NO_OPTIONS
    ) -> None:
        """Queue a failed run again. If it is pinned, it keeps its version unless it `may_move`. Its
        host gets the `options` in place of arguments."""
        if context.level >= Feature.DEPENDENT_RUNS:
            self._of_timers.note_retry(run)
        else:
            self._of_timers.remove(run)
        self.dependencies.note_retry(context, run, may_move)
        self._expiry.times.pop((run.key, run.id))
        self.families.lift((run.key, run.id))
        if context.level >= Feature.RETRIED_CHILDREN:
            self.families.count_retry((run.key, run.id))
        # A run that has begun has its arguments in its journal.
        payload = options if run.entries else run.payload
        queued = run._replace(state=QUEUED, note="", payload=payload, signals=())
        if context.level >= Feature.JOURNALS_2:  # see `_was_retried`
            queued = queued._replace(changed_ms=max(wall_ms(context), run.created_ms + 1))
        self._replace(context, run, queued)
        if not may_move and context.level >= Feature.DEPENDENT_RUNS:
            staying = self.versions.of(queued)._replace(is_moving=False)
            self.versions.change(context, queued, staying)
        signals = [*run.signals, *self._take_back_signals(context, run)]
        self.send(context, run.key, run.id, run.method, payload)
        for signal in signals:
            self.send(context, run.key, run.id, SIGNAL_RUN, signal)
        if self.blocked_run(run.key) is not None and self._has_guest(run.key):
            self.admit(context, [run.key])

    def _take_back_signals(self, context: Context, run: RunRecord) -> list[bytes]:
        """Remove the signals that were on their way when a run failed. If they were sent again only
        when their host has dropped them, later ones could overtake them."""
        if context.level < Feature.ORDERED_RETRIES:
            return []
        slot = slot_of(run.key)
        waiting = list(self._mail.signals(run.key, run.id))
        for number, _ in waiting:
            self._mail.finish(context, AttemptRow(slot, number, HANDLED))
        return [payload for _, payload in waiting]

    def send(self, context: Context, key: str, id: str, method: str, payload: bytes = b"") -> int:
        """Add a message for a run, and return its number."""
        if STORED in payload:
            self._share_values(context, (key, id), payload)
        call = Delivery(NO_TIMER, method, len(payload), payload)
        return self._mail.add_for_run(context, key, id, call)

    def _share_values(self, context: Context, name: RunKey, payload: bytes) -> None:
        """Let a run keep the value of each `Stored` in a payload that it has got."""
        self.island.values.share(context, self.holder(*name), stored_keys(payload))

    def apply(self, context: Context, row: RunRow) -> None:
        """Apply the row of a commit. A call, a timer or a plain message creates its run so."""
        old = self._runs.get((row.key, row.id))
        if old is not None and (row.version or row.state in (PAUSED, CONTINUED)):
            self._apply_version(context, old, row)
        if row.state == NOTE:
            if old is not None and old.entries:  # it may have been deleted, and started anew
                self._add_notes(context, old, row.entries)
            return
        run = old
        if run is None:
            run = self._new(context, row.key, row.id, row.method, digest=b"")
        is_start = run.state == QUEUED and row.state == RUNNING
        if is_start and self._permits.limits_runs and self._must_wait(run):
            row = row._replace(state=BLOCKED, note=BLOCKED_NOTE)
        for order in row.orders:
            resets = self.steps.apply(run.key, run.id, StepOrder._make(order), wall_ms(context))
            row = row._replace(output=row.output + resets)
        is_continued = row.state == CONTINUED
        if is_continued:
            self.requests.withdraw_run(run.key, run.id)
            self.steps.end_run(run.key, run.id, wall_ms(context), keeps_checkpoints=False)
            self.journals.clear_journal(run)
            run = run._replace(entries=0)
            row = row._replace(state=RUNNING)
        if row.unread != UNCHANGED:
            self._set_unread(run, row.unread)
        self.journals.append(run, row.entries, row.output)
        for entry in row.entries:
            if STORED in entry:
                self._share_values(context, (run.key, run.id), entry)
        if RUN_HANDLE in row.reply and context.level >= Feature.DEPENDENT_RUNS:
            self.dependencies.pass_on_holdings(run)
        new = run.after(row, wall_ms(context))
        if is_continued and context.level >= Feature.DROPPED_OUTPUT:
            self.journals.old_output.note_continuation(new)
        if new.outputs:
            self.journals.old_output.make_room(new)
        self._replace(context, old, new)
        if is_start and self.blocked_count and new.state == RUNNING:
            self.admit(context, self._actors_of_guests(new))
        if row.wake_ms:
            due = b"%d" % row.wake_ms
            timer = TimerRow(row.slot, row.key, _TIMER_ID, AT, row.wake_ms, method=RUN_TIMER)
            self._mail.order_timer(context, timer._replace(payload=due))
        else:
            self._mail.cancel_timer((row.key, _TIMER_ID))
        if row.output and row.state not in ENDED:  # when the run ends, `_replace` publishes this
            context.publish(topic(row.key, row.id), topic(row.key, row.id))

    def _apply_version(self, context: Context, run: RunRecord, row: RunRow) -> None:
        if row.version:
            self.versions.report(context, run, RunVersion._make(row.version))
        if row.state == CONTINUED:  # it begins anew, with the code of its host
            self.versions.change(context, run, self.versions.of(run)._replace(is_pinned=False))

    def add_output(self, context: Context, key: str, id: str, rows: tuple[bytes, ...]) -> None:
        """Add the output of a detached step."""
        run = self.get(key, id)
        if run is not None and rows:
            self.journals.append(run, entries=(), output=rows)
            new = run._replace(outputs=run.outputs + len(rows), changed_ms=wall_ms(context))
            self.journals.old_output.make_room(new)
            self._replace(context, run, new)
            context.publish(topic(key, id), topic(key, id))

    def before_attempt(self, context: Context, attempt: AttemptRow) -> AttemptRow:
        """End a run whose message is removed although it has not begun. It takes the place of a
        dead message, so this returns the attempt as the mail is to note it."""
        if not self._last:
            return attempt  # the group has never had a run
        if attempt.outcome == UNREADABLE:
            return attempt._replace(outcome=DEAD)
        mail = self._mail.get(attempt.slot, attempt.number)
        if mail is None or attempt.outcome not in (HANDLED, DEAD):
            return attempt
        if mail.method in FOR_RUNS:
            if mail.method == SIGNAL_RUN and attempt.outcome == DEAD:
                self.keep_signal(context, mail.key, mail.id, mail.payload)
            elif mail.method in (CANCEL_RUN, END_RUN) and attempt.outcome == DEAD:
                self.note_late_cancellation(context, mail.key, mail.id)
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
        for _, (key, id) in self._tables.runs_to_resume.items(*span(slot)):
            self.send(context, key, id, RESUME_RUN)

    def admit(self, context: Context, keys: Sequence[str]) -> None:
        """Let the runs of these actors begin if they wait for `max_runs`, and then their guests."""
        waiting = deque(keys)
        while waiting:
            if (run := self.blocked_run(waiting.popleft())) is not None:
                admitted = run._replace(state=RUNNING, note="", changed_ms=wall_ms(context))
                self._replace(context, run, admitted)
                self.send(context, run.key, run.id, RESUME_RUN)
                waiting += self._actors_of_guests(run)

    def share_place(self, context: Context, guest: RunRecord, owner: RunRecord) -> None:
        """See `shared_places`."""
        if guest.state not in FINAL:
            self._places.add((guest.key, guest.id), PlaceOwner(owner.key, owner.id, owner.number))
            if owner.state in BEGUN and guest.state != FAILED:
                self.admit(context, [guest.key])

    def wake_waiting(self, context: Context) -> None:
        """Wake the first of the runs and steps for which their limits have room."""
        if not self._tables.fronts_per_limit:
            return
        for _ in range(_WOKEN_PER_ENTRY):
            first = self.admission.first(MAX_RUNS) if self.admission.is_ready(MAX_RUNS) else None
            if first is None:
                break
            key, _ = first.name
            self.admit(context, [key])
        for key, id, step in islice(self.requests.offer(), _WOKEN_PER_ENTRY):
            self.send(context, key, id, OFFER, step.encode(errors="surrogatepass"))

    def _must_wait(self, run: RunRecord) -> bool:
        """For `max_runs`. A run that is ahead of a guest at its actor passes the limit, too."""
        return not (self._limit.may_begin(run) or self._has_guest(run.key))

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
        return self._runs[name].state == FAILED

    def pass_on_order(self, run: RunRecord) -> None:
        """Have the children of a run cancelled, if an order waits for that: see `families`."""
        if (order := self.families.take_effect((run.key, run.id))) is not None:
            self.island.cancel_children(self.parent_id(run), order.force)

    def delete(self, context: Context, run: RunRecord) -> None:
        """Remove a run that has ended."""
        if run.state not in FINAL:
            self._close(context, run)
        self.retained.remove(run.key, run.id)
        self.versions.remove(run)
        self.dependencies.note_deletion(context, run)
        self.families.remove((run.key, run.id))
        self.island.values.drop(context, self.holder(run.key, run.id))
        self._runs.pop((run.key, run.id))
        if self._tables.run_attributes:
            self.search.remove(run, self.attributes.of((run.key, run.id)))
        self.attributes.remove((run.key, run.id))
        self._expiry.times.pop((run.key, run.id))
        self._set_unread(run, 0)
        self.journals.delete(run)

    def delete_when_freed(self, context: Context, run: RunRecord) -> None:
        """As `delete`, but a run that is retained waits for its holders, unless it is retried."""
        if self.retained.is_retained(run.key, run.id):
            self._expiry.discard((run.key, run.id))
        else:
            self.delete(context, run)

    def due(self) -> int | None:
        """The stamp at which there is work for `tick`."""
        if self.families.is_sweeping:
            return 0
        if not self._last:  # the group has never had a run
            return self.admission.due()
        if self.retained.is_releasing:
            return 0
        due = [each for each in (self._expiry.due(), self.admission.due()) if each is not None]
        return min(due, default=None)

    def tick(self, context: Context) -> None:
        """Remove some of the runs that have expired. One that is retained waits for its holders."""
        self.admission.tick(context.stamp)
        self.wake_waiting(context)
        for name in self.retained.take_freed():
            if self._expiry.is_discarded(name):
                self.delete(context, self._runs[name])
            else:
                self._expiry.note_freed(context, self._runs[name])
        for name in self._expiry.take_expired(context):
            if self.retained.is_retained(*name):
                continue
            run = self._runs[name]
            if self.dependencies.awaits_handler(run):
                self._expiry.put_off(context, name)
            else:
                self._expiry.count_deletion(context, run)
                self.delete(context, run)

    @contextmanager
    def changing_deployment(self, context: Context) -> Iterator[None]:
        """Within this, another deployment may become the current one."""
        self.versions.note_upgrade(context)
        with self._expiry.changing_settings(context) if self._last else nullcontext():
            yield

    def keep_signal(self, context: Context, key: str, id: str, payload: bytes) -> None:
        """Keep a signal that came after the end of its run: for a retry, or as unread."""
        run = self.get(key, id)
        if run is None:
            return
        if run.state == FAILED:
            self._share_values(context, (key, id), payload)
            self._replace(context, run, run._replace(signals=(*run.signals, payload)))
        elif run.state == QUEUED and _was_retried(context, run):
            self.send(context, key, id, SIGNAL_RUN, payload)
        elif run.state in ENDED and context.level >= Feature.JOURNALS_2:
            self._set_unread(run, self.unread(run) + 1)
            self._add_notes(context, run, (_unread_entry(payload),))

    def note_late_cancellation(self, context: Context, key: str, id: str) -> None:
        """A cancellation came after the end of its run. A handler must not bring that run back."""
        run = self.get(key, id)
        if run is not None and run.state == FAILED and context.level >= Feature.FAILURE_HANDLERS:
            self.families.stop_handler((key, id))
            is_due = self.families.retries_of((key, id)).is_due_at_once
            if is_due and context.level >= Feature.DEPENDENT_RUNS:  # nor must a further attempt
                self._await_retry_of_parent(run)

    def add_late_signal(self, context: Context, run: RunRecord, payload: bytes) -> None:
        """A method has signalled a run that had ended. It gets no error, and may go on for ever. So
        the signal is only counted if the island is full, or the run has many unread ones."""
        if self.unread(run) < MAX_LATE_SIGNALS and OVER_QUOTA not in self.island.full():
            self.keep_signal(context, run.key, run.id, payload)
        else:
            self._set_unread(run, self.unread(run) - len(run.signals) + 1)

    def _note_timer(self, context: Context, run: RunRecord, start: Mail) -> None:
        """A message has started a run, which may have ended in the same commit."""
        if context.level < Feature.JOURNALS_2 or run.state in FINAL:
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

    def _report_failure(self, context: Context, failed: RunRecord) -> None:
        """Count a failure, and tell its handler, whatever the limits and the quota."""
        self.failures.count += 1
        name = failed.key, failed.id
        self.dependencies.note(context, name, failed_number=failed.number)
        if (handler := self.failures.handler_of(failed)) is None:
            return
        payload = arguments_for(self.group, failed)
        call = Delivery(NO_TIMER, handler.method, len(payload), payload)
        version = handler.version if context.level >= Feature.DEPENDENT_RUNS else 0
        if handler.is_workflow or version:
            self._start_handler(context, failed, call, version)
        else:
            number = self._mail.add_marked(context, failed.key, call, handler.mark)
            self.dependencies.note(context, name, handler_message=number)

    def _start_handler(
        self, context: Context, failed: RunRecord, call: Delivery, version: int
    ) -> None:
        """Start the run of a handler, which is pinned if it has a `version`."""
        id = f"{HANDLER_PREFIX}{self._hosts.group_id}-{self._last + 1}"
        self.start(context, failed.key, id, call, digest=b"")
        if context.level >= Feature.DEPENDENT_RUNS:
            handler = self._runs[failed.key, id]
            self.dependencies.note(context, (failed.key, failed.id), handler_run=id)
            self.dependencies.note(context, (failed.key, id), is_handler=True)
            self._of_timers.add_handler(handler, failed)
            if version:
                self.versions.pin_handler(handler, version)
        inherited = self.attributes.of((failed.key, failed.id))._replace(tags=())
        if inherited != NO_ATTRIBUTES:
            self.set_attributes(context, (failed.key, id), inherited)

    def _limit_failures(self, context: Context, failed: RunRecord) -> None:
        if (id := self._of_timers.note_failure(failed)) is not None:
            oldest = self._runs[failed.key, id]
            if context.level >= Feature.DEPENDENT_RUNS:
                self._of_timers.remove(oldest)
                self.delete_when_freed(context, oldest)
            else:
                self.delete(context, oldest)

    def _set_unread(self, run: RunRecord, count: int) -> None:
        if count > 0:
            self._tables.unread_signals.put((run.key, run.id), (count,))
        else:
            self._tables.unread_signals.pop((run.key, run.id))

    def _add_notes(self, context: Context, run: RunRecord, notes: tuple[bytes, ...]) -> None:
        self.journals.append(run, notes, output=())
        self._share_values(context, (run.key, run.id), b"".join(notes))
        self._replace(context, run, run._replace(entries=run.entries + len(notes)))

    def _new(self, context: Context, key: str, id: str, method: str, digest: bytes) -> RunRecord:
        self._last += 1
        now_ms = wall_ms(context)
        run = RunRecord(key, id, self._last, method, digest, created_ms=now_ms, changed_ms=now_ms)
        if (attributes := self._tables.run_attributes.get((key, id))) is not None:
            self.search.add(run, attributes)
        return run

    def _close(self, context: Context, run: RunRecord) -> None:
        """A run can neither go on nor be retried any more."""
        self._of_timers.remove(run)
        self._places.remove((run.key, run.id))
        self.steps.end_run(run.key, run.id, wall_ms(context), keeps_checkpoints=False)
        self.island.release(context, self.holder(run.key, run.id))

    def _replace(self, context: Context, old: RunRecord | None, new: RunRecord) -> None:
        """Store a record. If its state is new, do all that follows from that."""
        if old is not None and old.state == new.state:
            self._runs.put((new.key, new.id), new)
            return
        stays_begun = old is not None and old.state in BEGUN and new.state in BEGUN
        if (new.state in BEGUN) if old is None else not stays_begun:
            self.versions.note_state(context, old, new)
        self._runs.put((new.key, new.id), new)
        if not stays_begun:
            self._limit.note_state(old, new, context)
        if new.state in ENDED or new.state == PAUSED:
            self.requests.withdraw_run(new.key, new.id)  # it would never use an offer
            self.pass_on_order(new)
        if new.state in FINAL:  # a failed run can still be retried
            self._close(context, new)
            self._expiry.note_end(context, new)
        elif new.state == FAILED:
            self.steps.end_run(new.key, new.id, wall_ms(context), keeps_checkpoints=True)
            if context.level >= Feature.RETRIED_CHILDREN:
                self._await_retry_of_parent(new)
            if context.level >= Feature.FAILURE_HANDLERS:
                self._report_failure(context, new)
            self._expiry.note_end(context, new)
            self._limit_failures(context, new)
        if new.state in ENDED:
            for key in (RUN_ENDED, topic(new.key, new.id)):
                context.publish(topic(new.key, new.id), key)

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Its part of the head."""
        head = {"last run": self._last, **self.families.snapshot(), **self._expiry.snapshot()}
        head |= self.versions.snapshot() | self.failures.snapshot()
        return head

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._last = natural(head.get("last run", 0))
        self.admission.rebuild()
        self.families.load(head)
        self._expiry.load(head)
        self.versions.load(head)
        self.failures.load(head)


def _was_retried(context: Context, queued: RunRecord) -> bool:
    """If not, a queued run is a new one, and a signal from before its start is not for it."""
    has_changed = context.level >= Feature.JOURNALS_2 and queued.changed_ms > queued.created_ms
    return queued.entries > 0 or has_changed


def _unread_entry(signal: bytes) -> bytes:
    """The pickle of `("unread", "", signal)`, an entry of a journal. It is put together here, since
    `pickle` need not write the same bytes on all citizens."""
    return b"\x80\x05\x8c\x06unread\x8c\x00B%b%b\x87." % (len(signal).to_bytes(4, "little"), signal)
