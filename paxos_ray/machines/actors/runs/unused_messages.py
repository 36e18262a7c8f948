"""Handles undeliverable messages: dropped starts, late signals and cancellations."""

from typing import Final

from paxos_ray.machines.actors.runs.transitions import RunTransitions
from paxos_ray.machines.actors.runs.wall_clock import wall_ms
from paxos_ray.machines.actors.schema.dependency_rows import CANCELLATION_RECEIVED
from paxos_ray.machines.actors.schema.erasure_rows import ERASED_NOTE
from paxos_ray.machines.actors.schema.rows import (
    DEAD,
    HANDLED,
    UNREADABLE,
    AttemptRow,
    Mail,
)
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    END_RUN,
    ENDED,
    FAILED,
    FINAL,
    FOR_RUNS,
    QUEUED,
    SIGNAL_RUN,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.backlog import OVER_QUOTA

MAX_LATE_SIGNALS: Final = 1_000
"""See `add_late_signal`. It is part of `Feature.JOURNALS_2`."""

_DROPPED: Final = "it was cancelled or dropped before it began, or its method is no workflow now"


class UnusedMessages(RunTransitions):
    """`ActorRuns` mixin for messages that no method receives."""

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
