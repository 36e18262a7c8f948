"""Starts and ends the step attempts of a loaded run. Part of `Execution`.

The journal records only a step's outcomes. The store also keeps the step's output, checkpoint and
idempotency keys, and the process of a detached attempt. This module tracks which steps have any of
these and adds orders to the activation's commit to save or free them. Everything an attempt reports
passes through `entry_for`, which decides what to write to the journal.
"""

import heapq
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import count

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.attempts.step_orders import order_to_begin, order_to_end
from paxos_ray.durable.workflows.attempts.undo_steps import UndoSteps, runs_passed_to
from paxos_ray.durable.workflows.journal import Entry, OutputRow
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.steps import Attempt, DetachedCallees, Event, Step, apply_retry_on
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.retention_rows import STEP
from paxos_ray.machines.actors.schema.step_rows import CLEAR, END, RESET, SAVE, StepOrder


class DueSteps:
    """The steps of a loaded run that await their next attempt. Part of `Execution`.

    A priority queue of steps, ordered by `due_ms` and then by insertion.

    Cancelled steps are not removed, because searching a heap is slow. They are skipped when they
    reach the top.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Step]] = []
        self._numbers = count()

    def add(self, step: Step) -> None:
        """Add a step."""
        heapq.heappush(self._heap, (step.due_ms, next(self._numbers), step))

    def first(self) -> Step | None:
        """Return the next due step that the method is still waiting for."""
        while self._heap:
            _, _, step = self._heap[0]
            if not step.future.done():
                return step
            heapq.heappop(self._heap)
        return None

    def take(self, now_ms: int) -> Iterator[Step]:
        """Remove and yield the steps that are due."""
        while self._heap and (step := self.first()) is not None and step.due_ms <= now_ms:
            heapq.heappop(self._heap)
            yield step


class QueuedSteps:
    """Tracks, by key, a run's steps that are waiting for a limit."""

    def __init__(self) -> None:
        self.limits: dict[str, str] = {}
        """The name of the limit that each step waits for."""
        self._counts: Counter[str] = Counter()
        self._changes: dict[str, str] = {}

    def __contains__(self, key: str) -> bool:
        return key in self.limits

    def add(self, key: str, limit: str) -> None:
        """Record that a step is waiting for a limit."""
        self.limits[key] = limit
        self._counts[limit] += 1
        self._changes[key] = limit

    def remove(self, key: str) -> None:
        """Remove a step that is starting an attempt, whose commit informs the store."""
        if (limit := self.limits.pop(key, None)) is not None:
            self._counts[limit] -= 1
        self._changes.pop(key, None)

    def withdraw(self, key: str) -> None:
        """Ask the store to remove a step from its queue."""
        self.remove(key)
        self._changes[key] = ""

    def take_changes(self) -> dict[str, str]:
        """Return and clear the changes to commit: each step's limit, or "" if withdrawn."""
        changes = self._changes
        self._changes = {}
        return changes

    def describe(self, open_steps: int) -> str:
        """Return a clause about the queued steps to append to a description of open steps.

        `open_steps` includes the queued steps, of which there must be at least one.
        """
        names = ", ".join(repr(limit) for limit, count in self._counts.items() if count)
        if open_steps == 1:
            return f", which waits for the limit {names}"
        verb = "waits" if len(self.limits) == 1 else "wait"
        return f", of which {len(self.limits):,} {verb} for the limit {names}"


class StepAttempts:
    """Starts and ends a run's attempts by adding to the current activation's effects."""

    def __init__(self, undos: UndoSteps, queued: QueuedSteps) -> None:
        self._undos = undos
        self._queued = queued
        self._detached_callees: DetachedCallees | None = None
        self.under_way = 0
        """The number of attempts that have no outcome yet."""
        self.recorded: dict[str, int] = {}
        """The number of journaled attempts for each step that replay has not yet reached."""
        self._taken_back: Mapping[str, int] = {}  # see `History`
        self._redone: Mapping[str, int] = {}  # see `History`
        self._refusals: Mapping[str, set[str]] = {}  # see `History`
        self._with_output: set[str] = set()  # steps whose last attempt emitted output
        self._with_checkpoint: set[str] = set()  # steps that saved a checkpoint in a host
        self._ever_detached: set[str] = set()  # see `History`
        self._may_have_processes = False  # from stopped attempts that this host does not track

    def restore(self, history: History, has_continued: bool) -> None:
        """Restore state from the history at the start of a replay."""
        self.recorded = dict(history.attempts)
        self._taken_back = history.taken_back
        self._redone = history.redone
        self._refusals = history.refusals
        self._with_output = history.with_output
        self._with_checkpoint = history.with_checkpoint
        self._ever_detached = history.ever_detached
        self._may_have_processes = bool(history.ever_detached) or has_continued
        # The journal does not list a called child whose error a step has received.
        if any(entry.error or entry.stopped for entry in history.entries):
            self._undos.watched.searches_wanted += 1

    def restore_counts(self, step: Step) -> None:
        """Restore the attempt counts of a step that the method just called."""
        step.begun = self.recorded.pop(step.key, 0)
        step.redone = self._redone.get(step.key, 0)
        if step.key in self._refusals:
            step.refusals = frozenset(self._refusals[step.key])
        step.is_new = step.begun == self._taken_back.get(step.key, 0)

    def begin(self, step: Step, effects: Effects) -> Attempt:
        """Ask the host to start an attempt after the commit."""
        # A detached attempt would keep its permit while it waits for callees that may need it. An
        # attempt in the host waits instead, and is then put back.
        only_waits = step.options.undo and step.options.limit and self._undos.delays(step)
        is_detached = step.options.detached and not only_waits
        self._reset_output(step, is_detached, effects)
        if step.options.attempts > 1:
            step.prepare_call()
        step.begun += 1
        attempt = self._add(step, effects)
        if is_detached:
            attempt.is_detached = True
            self._ever_detached.add(step.key)
            effects.order(order_to_begin(attempt))
        elif (
            only_waits
            or step.key in self._ever_detached
            or (step.options.undo and self._may_have_processes)
            or any(attempt.awaited)
            or attempt.watches
        ):
            attempt.follows_process = True
        return attempt

    def adopt(self, step: Step, effects: Effects) -> Attempt:
        """Ask the host to track a detached attempt that started before the replay."""
        attempt = self._add(step, effects)
        attempt.is_detached = attempt.is_adopted = True
        return attempt

    def end(self, step: Step, effects: Effects) -> None:
        """End the step's current attempt, if there is one."""
        if step.attempt is not None:
            self.under_way -= 1
            if step.attempt.is_detached:
                effects.order(order_to_end(step.attempt))
        step.attempt = None

    def stop(self, step: Step, is_cleaned_up: bool, effects: Effects) -> None:
        """Stop a step that the method cancelled. For `is_cleaned_up`, see `Attempt`."""
        if step.options.limit:
            self._queued.withdraw(step.key)
        if step.attempt is not None:
            step.attempt.is_cleaned_up = is_cleaned_up
            effects.stop.append(step.attempt)
            self._undos.give_up(step.attempt)
        self.end(step, effects)
        self._forget_deaths(step, effects)

    def entry_for(self, event: Event, effects: Effects, now_ms: int) -> Entry | None:
        """Process an attempt's report and return the entry to record, if any."""
        entry, attempt = event
        step = attempt.step
        if step.attempt is not attempt:  # it was cancelled
            return None
        if entry.kind in journal.PROGRESS:
            return self._take_progress(entry, attempt, effects)
        if entry.kind == journal.FAILED_ATTEMPT:
            entry = apply_retry_on(step, entry)  # `retry_on` may make it an error
        effects.recorded.append(attempt)
        effects.size += attempt.output_bytes
        if entry.kind == journal.RESULT:
            effects.steps += 1
            # An earlier attempt, if there was one, may still be running and need the keys.
            if step.is_new:
                effects.spent_keys += attempt.keys
                effects.size += ITEM_BYTES * len(attempt.keys)
            has_callees = entry.callees or attempt.callees or step.key in self._undos.callees
            if has_callees and not step.options.undo:
                self._undos.forget(attempt, entry.callees)
            self.let_go(step, bool(attempt.keys) or not step.is_new, effects)
            return entry
        if entry.kind == journal.PUT_BACK:
            assert step.options.limit is not None
            self.end(step, effects)
            self._queued.add(step.key, step.options.limit)
            return entry
        if entry.kind in (journal.ERROR, journal.FAILED_ATTEMPT):
            self._undos.give_up(attempt)
            step.refusals = step.refusals.union(entry.refusals)
        if entry.kind == journal.FAILED_ATTEMPT:
            return entry._replace(due_ms=_next_attempt_ms(entry, attempt, now_ms))
        self._forget_deaths(step, effects)
        # After an error the run may be retried, so the keys stay until `Run.delete`.
        return entry._replace(kept_keys=tuple(attempt.keys)) if step.is_new else entry

    def _take_progress(self, entry: Entry, attempt: Attempt, effects: Effects) -> Entry | None:
        """Store output or a checkpoint outside the journal.

        The journal records only the first of each, so that a replay knows which steps have any.
        """
        step = attempt.step
        if entry.kind == journal.CHECKPOINT:
            is_first = self._save(attempt, entry.payload, effects)
        else:
            is_first = self._emit(step, entry.payload, effects)
        return Entry(entry.kind, step.key) if is_first else None

    def _emit(self, step: Step, payload: bytes, effects: Effects) -> bool:
        """Append to a step's output and return whether this is the attempt's first."""
        effects.add_output(OutputRow(step.key, payload))
        is_first = step.key not in self._with_output
        self._with_output.add(step.key)
        return is_first

    def has_output(self, key: str) -> bool:
        """Return whether followers hold output from a step, ignoring detached attempts."""
        return key in self._with_output

    def note_output(self, key: str, has_any: bool) -> None:
        """Record that the method replaced a step's output."""
        if has_any:
            self._with_output.add(key)
        else:
            self._with_output.discard(key)

    def _save(self, attempt: Attempt, payload: bytes, effects: Effects) -> bool:
        """Save a checkpoint and return whether it is the step's first."""
        step = attempt.step
        effects.order(StepOrder(SAVE, step.tag, attempt.number, payload))
        effects.saved.append(attempt)
        is_first = step.key not in self._with_checkpoint
        self._with_checkpoint.add(step.key)
        return is_first

    def _forget_deaths(self, step: Step, effects: Effects) -> None:
        """Clear the alarm of a step that ended without a result, even if the run continues."""
        if step.key in self._ever_detached:
            effects.order(StepOrder(END, step.tag))

    def let_go(self, step: Step, has_keys: bool, effects: Effects) -> None:
        """Release the resources of a step that will not run again (rule "lifetimes")."""
        if has_keys and step.holds:
            effects.spent_keys.append((STEP, step.tag))
            effects.size += ITEM_BYTES
        if step.key in self._with_checkpoint or step.key in self._ever_detached:
            self._with_checkpoint.discard(step.key)
            self._ever_detached.discard(step.key)
            effects.order(StepOrder(CLEAR, step.tag))

    def _add(self, step: Step, effects: Effects) -> Attempt:
        step.attempt = Attempt(step, step.begun)
        if step.options.undo:
            step.attempt.awaited = self._undos.awaited()
            step.attempt.unawaited = self._undos.unawaited()
            if self._ever_detached:
                self._detached_callees = self._detached_callees or DetachedCallees()
                step.attempt.detached_callees = self._detached_callees
                step.attempt.awaited.append(self._detached_callees.open)
            if step.attempt.awaited:
                step.attempt.passed_runs = runs_passed_to(step)
            step.attempt.watched = self._undos.watched
            step.attempt.awaited.append(step.attempt.busy)
        effects.begin.append(step.attempt)
        self.under_way += 1
        return step.attempt

    def _reset_output(self, step: Step, is_detached: bool, effects: Effects) -> None:
        """Invalidate the output of a step that starts over because it has no checkpoint.

        Only the store knows what the step's detached processes emitted and saved.
        """
        has_output = step.key in self._with_output
        self._with_output.discard(step.key)
        if step.key in self._ever_detached:
            if has_output or not is_detached:
                effects.order(StepOrder(RESET, step.tag, payload=OutputRow(step.key).pack()))
        elif has_output and step.key not in self._with_checkpoint:
            effects.add_output(OutputRow(step.key))


def _next_attempt_ms(failure: Entry, attempt: Attempt, now_ms: int) -> int:
    """Return when to retry a step whose attempt just failed."""
    if failure.due_ms:  # the attempt set the time with `StepContext.retry_after`
        return max(failure.due_ms, now_ms)
    return now_ms + max(attempt.pause_ms, 0 if failure.is_restart else attempt.step.pause_ms)
