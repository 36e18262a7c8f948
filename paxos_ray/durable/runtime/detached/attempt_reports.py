"""Builds a detached step's reports to the store and interprets the responses.

The code does no I/O, so the simulator can run it too.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from paxos_ray.durable.data.protocol import BATCH_BYTES
from paxos_ray.durable.runtime.detached.attempt_watch import name_of, pack_outcome
from paxos_ray.durable.workflows.journal import CHECKPOINT, OUTPUT, STARTED, Entry, OutputRow
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Change, Store, StoreCall, change_of, query_of
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.rows import Plain, plain, plain_row
from paxos_ray.machines.actors.schema.step_rows import (
    CLAIMED,
    ERASED,
    AttemptName,
    AttemptView,
    Callee,
    digest_in,
)

_CALLEES_PER_NOTE: Final = 200


def claim(
    group: str, name: AttemptName, claimant: str, node: str, pid: int
) -> Change[Plain[AttemptView] | None]:
    """Return the operation that claims an attempt before its function is called."""
    return change_of(group, Store.claim_attempt, plain_row(name), claimant, node, pid)


def is_claimed_by(claimant: str, view: AttemptView | None) -> bool:
    """Return whether `claimant` has claimed the attempt and not yet finished it."""
    return view is not None and (view.record.state, view.record.claimant) == (CLAIMED, claimant)


class AttemptReports:
    """The reporting state of an attempt in `group` that process `claimant` has claimed.

    Any thread may append to `entries`. Alternate calls to `next` and `answer` until `must_end` is
    true. `interrupt` is called when the attempt is stopped.
    """

    def __init__(
        self, group: str, attempt: Attempt, claimant: str, interrupt: Callable[[Attempt], None]
    ) -> None:
        self._group = group
        self._attempt = attempt
        self._name = plain_row(name_of(attempt))
        self._claimant = claimant
        self._interrupt = interrupt
        self._count = 0
        self._has_checkpoint = False  # the in-flight report contains a checkpoint
        self._digest = b""  # the last checkpoint's digest
        self._has_progress = False  # the in-flight report contains a changed checkpoint
        self._is_drain_noted = False
        self.must_confirm_erasure = False
        self._has_room_elsewhere = False
        self._ready_entries = 0  # entries whose preceding callees the store already knows
        self.noted_callees: set[Callee] = set()
        self.entries: deque[Entry] = deque()
        """Output, checkpoints and the outcome that have not been reported yet.

        A `STARTED` entry only triggers a report, which tells the store that the function is
        running.
        """
        self.is_island_full = False
        self.must_end = False
        self.is_moving = False
        """Whether the attempt must end because of a drain."""

    def drain(self, deadline_ms: float, has_room_elsewhere: bool) -> None:
        """Record that the node is being drained. Thread-safe.

        The process leaves the node at the deadline, which may be infinite, or at its next changed
        checkpoint if another node has capacity.
        """
        self._has_room_elsewhere = has_room_elsewhere
        self._attempt.drain_ms = deadline_ms

    def notes_callees(self) -> bool:
        """Return whether the store must know what the attempt waits for (rule "undo waits")."""
        return not self._attempt.step.options.undo

    def has_new_callees(self) -> bool:
        """Return whether the attempt waits for a run or actor that is not yet reported."""
        callees = self._attempt.callees.copy().values()
        return self.notes_callees() and not self.noted_callees.issuperset(callees)

    def next(self) -> StoreCall[Plain[AttemptView] | None]:
        """Return the next report, or a query if there is nothing to report."""
        self._has_progress = False
        if self.must_confirm_erasure and not self.entries:  # entries may predate the erasure
            return change_of(self._group, Store.confirm_erasure, self._name)
        if self._attempt.drain_ms is not None and not self._is_drain_noted:
            self._is_drain_noted = True
            return change_of(self._group, Store.note_drain, self._name, self._claimant)
        if not self._ready_entries and (note := self._next_note()) is not None:
            return note
        if not self._ready_entries:
            return query_of(self._group, Store.attempt, self._name)
        output: list[bytes] = []
        checkpoint = b""
        outcome = b""
        size = 0
        while self._ready_entries and size < BATCH_BYTES and not (checkpoint or outcome):
            entry = self.entries.popleft()
            self._ready_entries -= 1
            size += len(entry.payload)
            if entry.kind == OUTPUT:
                output.append(OutputRow(self._attempt.step.key, entry.payload).pack())
                self._attempt.output_bytes += ITEM_BYTES + len(output[-1])
            elif entry.kind == CHECKPOINT:
                checkpoint = entry.payload
            elif entry.kind != STARTED:
                outcome = pack_outcome(self._attempt, entry)
        self._count += 1
        self._has_checkpoint = bool(checkpoint)
        if checkpoint:
            digest = digest_in(checkpoint)
            self._has_progress = digest != self._digest
            self._digest = digest
        arguments = self._name, self._claimant, self._count, output, checkpoint, outcome
        return change_of(self._group, Store.report_attempt, *arguments)

    def answer(self, plain: Plain[AttemptView] | None, now_ms: int) -> None:
        """Process the store's response."""
        attempt = self._attempt
        view = AttemptView.parse(plain)
        has_checkpoint = self._has_checkpoint
        self._has_checkpoint = False
        # If a recovery lost reports, the store's count is lower and it accepts no more of them.
        if (
            view is None
            or not is_claimed_by(self._claimant, view)
            or view.record.reports < self._count
        ):
            attempt.is_over = attempt.is_replaced = attempt.is_abandoned = True
            self.must_end = True
            return
        self.is_island_full = view.is_island_full
        self.must_confirm_erasure = view.record.shortage == ERASED
        if self.must_confirm_erasure:
            attempt.is_erased = True
        if view.record.stop_ms:
            self.must_end = view.record.stop_ms <= now_ms
            if not attempt.is_over:
                attempt.is_replaced = view.record.is_replaced
                attempt.is_over = True
                self._interrupt(attempt)
        elif self._must_move(now_ms):
            self.must_end = self.is_moving = True
        elif has_checkpoint:
            attempt.note_saved()

    def _next_note(self) -> Change[Plain[AttemptView] | None] | None:
        """Return the operation that reports changed callees, if there are any.

        It is sent before the pending entries because the store accepts nothing after the outcome.
        """
        entries = len(self.entries)  # read first, since the function may be adding to both
        callees = set(self._attempt.callees.copy().values() if self.notes_callees() else ())
        added = sorted(callees - self.noted_callees)
        ended = sorted(self.noted_callees - callees)
        is_complete = max(len(added), len(ended)) <= _CALLEES_PER_NOTE
        # Only the outcome waits until all callees are reported, so that a large number of calls
        # cannot delay a checkpoint.
        if is_complete or not self._has_outcome:
            self._ready_entries = entries
        if not (added or ended):
            return None
        del added[_CALLEES_PER_NOTE:], ended[_CALLEES_PER_NOTE:]
        self.noted_callees.update(added)
        self.noted_callees.difference_update(ended)
        arguments = self._name, self._claimant, plain(added), plain(ended)
        return change_of(self._group, Store.note_callees, *arguments)

    @property
    def _has_outcome(self) -> bool:
        return any(entry.kind not in (OUTPUT, CHECKPOINT, STARTED) for entry in self.entries.copy())

    def _must_move(self, now_ms: int) -> bool:
        deadline_ms = self._attempt.drain_ms
        if deadline_ms is None or not self._is_drain_noted:  # exiting would count as a crash
            return False
        if self._has_outcome:
            return False  # its outcome would be lost
        return deadline_ms <= now_ms or (self._has_progress and self._has_room_elsewhere)
