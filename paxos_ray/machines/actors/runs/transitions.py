"""Creates and deletes runs, and handles the side effects of state transitions."""

from typing import Final

from paxos_ray.machines.actors.runs.base import RunsBase
from paxos_ray.machines.actors.runs.island_services import wall_ms
from paxos_ray.machines.actors.runs.values import STORED, stored_keys
from paxos_ray.machines.actors.schema.attribute_rows import NO_ATTRIBUTES, RunAttributes
from paxos_ray.machines.actors.schema.dependency_rows import CANCELLATION_RECEIVED
from paxos_ray.machines.actors.schema.erasure_rows import ERASED_NOTE
from paxos_ray.machines.actors.schema.failure_messages import HANDLER_PREFIX, arguments_for
from paxos_ray.machines.actors.schema.inline_parts import (
    with_header,
)
from paxos_ray.machines.actors.schema.rows import (
    DEAD,
    HANDLED,
    NO_TIMER,
    UNREADABLE,
    AttemptRow,
    Delivery,
    Mail,
)
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    CANCEL_RUN,
    CANCELLED,
    COMPLETED,
    END_RUN,
    ENDED,
    FAILED,
    FINAL,
    FOR_RUNS,
    MAX_EVENT_REPLY_BYTES,
    PAUSED,
    QUEUED,
    RUN_ENDED,
    RUN_RESULT,
    SIGNAL_RUN,
    ResultEvent,
    RunKey,
    RunRecord,
    topic,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA

MAX_LATE_SIGNALS: Final = 1_000
"""See `add_late_signal`. It is part of `Feature.JOURNALS_2`."""

_DROPPED: Final = "it was cancelled or dropped before it began, or its method is no workflow now"


class RunTransitions(RunsBase):
    """`ActorRuns` mixin for state transitions."""

    def start(self, context: Context, key: str, id: str, call: Delivery, digest: bytes) -> int:
        """Create a run and return the number of its start message."""
        run = self._new(context, key, id, call.method, digest)
        self._replace(context, None, run._replace(payload=call.payload))
        if STORED in call.payload:
            self._share_values(context, (key, id), call.payload)
        return self._mail.add_for_run(context, key, id, call)

    def set_attributes(self, context: Context, name: RunKey, attributes: RunAttributes) -> None:
        """Set a run's attributes, in the entry that creates it or before it exists."""
        if (indexed := self._runs.get(name)) is not None:
            self.search.remove(indexed, self._tables.attributes_of(name))
            self.search.add(indexed, attributes)
        with self._limit.changing_attributes(name):
            if attributes == NO_ATTRIBUTES:
                self._tables.run_attributes.pop(name)
            else:
                self._tables.run_attributes.put(name, attributes)

    def send(self, context: Context, key: str, id: str, method: str, payload: bytes = b"") -> int:
        """Add a message for a run and return its number."""
        if STORED in payload:
            self._share_values(context, (key, id), payload)
        call = Delivery(NO_TIMER, method, len(payload), payload)
        return self._mail.add_for_run(context, key, id, call)

    def pass_on_order(self, run: RunRecord) -> None:
        """Cancel a run's children if it has a pending order. See `families`."""
        if (order := self.families.take_effect((run.key, run.id))) is not None:
            self.island.cancel_children(self.parent_id(run), order.force)

    def end(self, context: Context, run: RunRecord, why: str) -> None:
        """Cancel a run without involving its host, which must no longer have it loaded."""
        ended = run._replace(state=CANCELLED, note=why, changed_ms=wall_ms(context))
        self._replace(context, run, ended)

    def delete(self, context: Context, run: RunRecord) -> None:
        """Remove a run that has ended."""
        run = self._runs[run.key, run.id]  # its inline parts may have changed
        if run.state not in FINAL:
            self._close(context, run)
        self.retained.remove(run.key, run.id)
        self.versions.remove(run)
        self.dependencies.note_deletion(context, run)
        self.families.remove((run.key, run.id))
        self.island.values.drop(context, self.holder(run.key, run.id))
        self._runs.pop((run.key, run.id))
        if (attributes := self._tables.run_attributes.pop((run.key, run.id))) is not None:
            self.search.remove(run, attributes)
        self._expiry.remove(run)
        self._set_unread(run, 0)
        self.journals.delete(run)

    def delete_when_freed(self, context: Context, run: RunRecord) -> None:
        """Delete a finished run once no holder retains it, unless it is retried first."""
        if self.retained.is_retained(run.key, run.id):
            self._expiry.discard((run.key, run.id))
        else:
            self.delete(context, run)

    def _new(self, context: Context, key: str, id: str, method: str, digest: bytes) -> RunRecord:
        self._last += 1
        now_ms = wall_ms(context)
        run = RunRecord(key, id, self._last, method, digest, created_ms=now_ms, changed_ms=now_ms)
        if (attributes := self._tables.run_attributes.get((key, id))) is not None:
            self.search.add(run, attributes)
        return run

    def _replace(self, context: Context, old: RunRecord | None, new: RunRecord) -> None:
        """Store a record and, if its state changed, apply the side effects."""
        if old is not None and old.state == new.state:
            self._runs.put((new.key, new.id), new)
            return
        stays_begun = old is not None and old.state in BEGUN and new.state in BEGUN
        if (new.state in BEGUN) if old is None else not stays_begun:
            self.versions.note_state(context, old, new)
        is_inlined = new.state in FINAL and context.level >= Feature.INLINE_PARTS
        if is_inlined:
            header = self.versions.take_header(new, context.stamp)
            new = new._replace(tail=with_header(new.tail, header))
        self._runs.put((new.key, new.id), new)
        if not stays_begun:
            self._limit.note_state(old, new, context)
        if new.state in ENDED or new.state == PAUSED:
            self.requests.withdraw_run(new.key, new.id)  # it would never use an offer
            self.pass_on_order(new)
        if new.state in FINAL:  # a failed run can still be retried
            self._close(context, new)
            if not is_inlined:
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
            _publish_end(context, new)

    def _close(self, context: Context, run: RunRecord) -> None:
        """Clean up after a run that can no longer continue or be retried."""
        self._of_timers.remove(run)
        self._tables.shared_places.pop((run.key, run.id))
        if self._tables.open_requests.content_bytes or self._tables.reply_values.content_bytes:
            self.open_requests(run).clear()
        self.steps.end_run(run.key, run.id, wall_ms(context), keeps_checkpoints=False)
        if run.note == ERASED_NOTE and context.level >= Feature.ERASED_WORK:
            self.steps.note_erasure(run.key)  # with the stop, so that no `finally` block writes
        self.island.release(context, self.holder(run.key, run.id))

    def _share_values(self, context: Context, name: RunKey, payload: bytes) -> None:
        """Make a run retain the value of each `Stored` in a payload it received."""
        self.island.values.share(context, self.holder(*name), stored_keys(payload))

    def _set_unread(self, run: RunRecord, count: int) -> None:
        if count > 0:
            self._tables.unread_signals.put((run.key, run.id), (count,))
        else:
            self._tables.unread_signals.pop((run.key, run.id))

    def _add_notes(self, context: Context, run: RunRecord, notes: tuple[bytes, ...]) -> None:
        tail = self.journals.add_entries(context.level, run, notes)
        self._share_values(context, (run.key, run.id), b"".join(notes))
        self._replace(context, run, run._replace(entries=run.entries + len(notes), tail=tail))

    def _await_retry_of_parent(self, failed: RunRecord) -> None:
        """Make a failed child wait for its parent's next retry, ignoring earlier ones."""
        link = self.families.link_of((failed.key, failed.id))
        if link is not None and (store := self.island.stores.get(link.group)) is not None:
            made = store.families.retries_of((link.key, link.id)).made
            self.families.plan_retry((failed.key, failed.id), due=made + 1)

    def _report_failure(self, context: Context, failed: RunRecord) -> None:
        """Count a failure and notify its handler, regardless of limits and the quota.

        This is part of the log entry that fails the run, so there is exactly one such message.
        """
        name = failed.key, failed.id
        self.dependencies.note_failure(context, failed)
        if (handler := self.dependencies.handler_of(failed)) is None:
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
        """Start a handler's run, pinned to `version` unless that is 0."""
        id = f"{HANDLER_PREFIX}{self._hosts.group_id}-{self._last + 1}"
        self.start(context, failed.key, id, call, digest=b"")
        if context.level >= Feature.DEPENDENT_RUNS:
            handler = self._runs[failed.key, id]
            self.dependencies.note(context, (failed.key, failed.id), handler_run=id)
            self.dependencies.note(context, (failed.key, id), is_handler=True)
            self._of_timers.add_handler(handler, failed)
            if version:
                self.versions.pin_handler(handler, version)
        inherited = self._tables.attributes_of((failed.key, failed.id))._replace(tags=())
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


def _publish_end(context: Context, run: RunRecord) -> None:
    about = topic(run.key, run.id)
    context.publish(about, RUN_ENDED)
    context.publish(about, about)
    if context.level >= Feature.FEWER_READS:
        has_reply = run.state == COMPLETED and len(run.payload) <= MAX_EVENT_REPLY_BYTES
        event = ResultEvent(about, run.number, run.created_ms, run.payload if has_reply else b"")
        context.publish(tuple(event), RUN_RESULT)


class UnusedMessages(RunTransitions):
    """`ActorRuns` mixin for messages that no method receives.

    These are dropped starts, and late signals and cancellations.
    """

    def before_attempt(self, context: Context, attempt: AttemptRow) -> AttemptRow:
        """End a run whose message is being removed before the run has started.

        The ended run takes the place of a dead message, so this returns the attempt as the mail
        should record it.
        """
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
            elif mail.method == CANCEL_RUN and context.level >= Feature.JOINABLE_RUNS:
                self._note_received_cancellation(context, (mail.key, mail.id), attempt.number)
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
            is_erased = attempt.error == ERASED_NOTE and context.level >= Feature.ERASED_WORK
            note = ERASED_NOTE if is_erased else _DROPPED
        # The payload of an ended run with a journal counts as its reply, and there is none. Without
        # a journal, the arguments stay for a retry.
        payload = b"" if run.entries else run.payload
        now_ms = wall_ms(context)
        ended = run._replace(state=state, note=note, payload=payload, changed_ms=now_ms)
        self._replace(context, run, ended)
        return attempt._replace(outcome=HANDLED)

    def keep_signal(self, context: Context, key: str, id: str, payload: bytes) -> None:
        """Keep a signal that arrived after its run ended, for a retry or as unread."""
        run = self.get(key, id)
        if run is None:
            return
        if run.state == FAILED:
            self._share_values(context, (key, id), payload)
            self.journals.move_out(run)  # the signals take its place
            self._replace(context, run, run._replace(tail=(*run.signals, payload)))
        elif run.state == QUEUED and _was_retried(context, run):
            self.send(context, key, id, SIGNAL_RUN, payload)
        elif run.state in ENDED and context.level >= Feature.JOURNALS_2:
            self._set_unread(run, self.unread(run) + 1)
            self._add_notes(context, run, (_unread_entry(payload),))

    def note_late_cancellation(self, context: Context, key: str, id: str) -> None:
        """Keep a handler from reviving a run that was cancelled after it ended."""
        run = self.get(key, id)
        if run is not None and run.state == FAILED and context.level >= Feature.FAILURE_HANDLERS:
            self.families.stop_handler((key, id))
            is_due = self.families.retries_of((key, id)).is_due_at_once
            if is_due and context.level >= Feature.DEPENDENT_RUNS:  # nor may a new attempt
                self._await_retry_of_parent(run)

    def _note_received_cancellation(self, context: Context, name: RunKey, number: int) -> None:
        if self.dependencies.facts_of(name).cancellation == number:
            self.dependencies.note(context, name, cancellation=CANCELLATION_RECEIVED)

    def add_late_signal(self, context: Context, run: RunRecord, payload: bytes) -> None:
        """Handle a signal that a method sent to a finished run.

        The method receives no error and could keep sending forever. If the island is full or the
        run has many unread signals, the signal is therefore counted but not stored.
        """
        if self.unread(run) < MAX_LATE_SIGNALS and OVER_QUOTA not in self.island.full():
            self.keep_signal(context, run.key, run.id, payload)
        else:
            self._set_unread(run, self.unread(run) - len(run.signals) + 1)

    def _note_timer(self, context: Context, run: RunRecord, start: Mail) -> None:
        """Track a run if a periodic timer started it. It may have ended in the same commit."""
        if context.level < Feature.JOURNALS_2 or run.state in FINAL:
            return
        if start.timer_id and self._mail.is_periodic(start):
            self._of_timers.add(run, start.timer_name)
            if run.state == FAILED:
                self._limit_failures(context, run)


def _was_retried(context: Context, queued: RunRecord) -> bool:
    """Return whether a queued run was retried.

    Otherwise the run is new, and signals sent before its start are not meant for it.
    """
    has_changed = context.level >= Feature.JOURNALS_2 and queued.changed_ms > queued.created_ms
    return queued.entries > 0 or has_changed


def _unread_entry(signal: bytes) -> bytes:
    """Return the pickled journal entry `("unread", "", signal)`.

    The bytes are built by hand because `pickle` output may differ between citizens.
    """
    return b"\x80\x05\x8c\x06unread\x8c\x00B%b%b\x87." % (len(signal).to_bytes(4, "little"), signal)
