"""Advances a new `Execution` to the end of its journal and checks that the code matches."""

# ruff: noqa: SLF001 - this module is part of `Execution`

from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.reaction import Answer
from paxos_ray.durable.workflows.execution import POLLING, Execution
from paxos_ray.durable.workflows.journal import EMITTED, Entry, Version, name_in
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.steps import tag_of_step
from paxos_ray.machines.actors.schema.step_rows import STOP, StepOrder


def rehearse(run: Execution, history: History) -> None:
    """Deliver the entries to a run that has had none: the first phase of `replay_journal`."""
    run.begin_replay(history)
    if len(history.entries) == 1:  # the run has only been started
        run._apply(history.entries[0])
    else:
        _replay_entries(run, history)
    if history.callees or history.dropped_callees:
        run._undos.restore(history.callees, history.dropped_callees)


def replay_journal(
    run: Execution,
    history: History,
    now_ms: int | None,
    content_misfit: Callable[[], str] | None = None,
) -> None:
    """Advance a new run to the end of its journal.

    If an argument's content differs, `content_misfit` must return `ArgumentCheck.misfit`. If
    `now_ms` is None, the run cannot continue afterward and receives nothing that would require
    a new entry. Raises `Misfit`.
    """
    rehearse(run, history)
    if run.functions.replaced and (why := run.functions.misfit(history.binding_keys())):
        raise run._misfit(why)
    if content_misfit and run.arguments.differences and (why := content_misfit()):
        raise run._misfit(why)
    if history.unfinished or history.queued:
        _check_unfinished_steps(run, history)
    if run._steps:
        _check_new_steps(run, history)
    if now_ms is None:
        return
    run.end_replay()
    if run.main is None:
        return
    is_retried = history.entries[-1].kind == journal.RETRY
    has_taken = run.version >= Version.TAKEN_SIGNALS and run.inbox.total > 0
    restates_taken = is_retried and has_taken
    if not restates_taken:  # see `Entry.taken`
        run.inbox.newly_taken()
    if run.has_ended and is_retried:
        errors = (each.name for each in reversed(history.entries) if each.kind == journal.ERROR)
        run.futile_retry = next(errors, "")
    late = _late_results(run, history)
    _adopt_detached(run, history, late)
    for key, step in run._steps.items():
        if key in late or step.attempt is not None:
            run._undos.waiting.pop(key, None)
        elif key in history.queued and step.options.limit:
            run._undos.waiting.pop(key, None)
            run._queued.add(key, step.options.limit)
        elif key not in run._undos.waiting:
            run._due.add(step)
    # Sending messages and starting attempts require an entry (rule "resumed steps").
    unqueued = (step for key, step in run._steps.items() if key not in run._queued)
    undos = run._undos.waiting
    is_any_step_due = any(not step.due_ms and step.key not in undos for step in unqueued)
    if run._reaction.sent or history.unfinished or is_any_step_due or restates_taken:
        run._record(Entry(journal.RESUME), now_ms)
    for key, result in late.items():
        if key in run._steps and not run.has_ended:
            run._effects.steps += 1
            run.attempts.let_go(run._steps[key], has_keys=True, effects=run._effects)
            run._record(result, now_ms)


def _replay_entries(run: Execution, history: History) -> None:
    """Apply all entries, leaving the run with only its unsent messages."""
    # Message counts before and since the last entry that resumed the method.
    replayed_before = Counter[str]()
    recorded_since = Counter[str]()
    # New code may answer a request that the old code left open. Its caller is still waiting.
    new_answers = []
    for entry in history.entries:
        lets_go_on = entry.kind in journal.FOR_THE_METHOD and not entry.is_batched
        if lets_go_on and (run._reaction.sent or recorded_since):
            replayed_before.update(recipient for recipient, _ in run._reaction.sent)
            new_answers += [
                sent
                for sent in run._reaction.sent
                if isinstance(sent.content, Answer) and not history.sent[sent.recipient]
            ]
            run._reaction.sent = []
            recorded_since = Counter()
        run._apply(entry)
        if run.loop.is_spinning and not run.has_ended:
            raise run._misfit(POLLING)
        if entry.sent:
            recorded_since.update(entry.sent)
    expected = history.sent - replayed_before
    _drop_repeated(run, recorded_since | expected, expected)
    run._reaction.sent += new_answers


def _drop_repeated(run: Execution, recorded: Counter[str], expected: Counter[str]) -> None:
    """Drop replayed messages that were already sent (rule "messages sent once").

    Some may be new, because fixed code can get further on the last entry than the code that
    recorded it. Raises `Misfit` unless the reaction to that entry includes every message in
    `expected`.
    """
    replayed = run._reaction.sent
    run._reaction.sent = []
    seen = Counter[str]()
    for sent in replayed:
        recipient = sent.recipient
        seen[recipient] += 1
        if seen[recipient] > recorded[recipient]:
            run._reaction.sent.append(sent)
    for recipient in expected - seen:
        if recipient != EMITTED:
            name, _, _ = recipient.rpartition(":")
            missing = f"a message to {name}"
            if name.startswith("the caller of '"):
                missing = f"a reply to the request {name.removeprefix('the caller of ')}"
            why = f"the journal has {missing} that the code does not send"
            raise run._misfit(f"{why}; {run._position()}")


def _check_unfinished_steps(run: Execution, history: History) -> None:
    """Check that the code called every step that was in progress.

    If the code is still waiting for such a step, its earlier attempts count as lost.
    """
    notes_start = run.version >= Version.NOTED_STARTS
    for key, lost in history.unfinished.items():
        identity, _, occurrence = key.rpartition(":")
        if run._occurrences.get(identity, 0) < int(occurrence):
            raise run._missing_step(key)
        if key in run._steps and not lost.is_detached:
            run._steps[key].note_losses(lost, notes_start)
    for key, earlier in history.queued.items():
        if key in run._steps and earlier is not None:
            run._steps[key].note_losses(earlier, notes_start)


def _adopt_detached(run: Execution, history: History, late: Container[str]) -> None:
    """Adopt the attempts that outlived their host, and stop those no longer awaited.

    An attempt is adopted even if the new code no longer detaches its step.
    """
    for key, unfinished in history.unfinished.items():
        if not unfinished.is_detached:
            continue
        if key in run._steps and key not in late:
            attempt = run.attempts.adopt(run._steps[key], run._effects)
            attempt.step.is_new = attempt.number == 1 + history.taken_back.get(key, 0)
        else:
            tag = tag_of_step(run.seed, key, history.redone[key])
            run._effects.order(StepOrder(STOP, tag, history.attempts[key]))
            run._reaction.stopped.append(key)


def _late_results(run: Execution, history: History) -> dict[str, Entry]:
    """Return the late results of the steps being awaited (rule "late outcomes").

    A step runs again if the current code cannot load its result.
    """
    results = {}
    for key, result in history.late.items():
        if key in run._steps:
            with suppress(Exception):  # unpickling can raise anything
                run._workflow.load(result)
                results[key] = result
    return results


def _check_new_steps(run: Execution, history: History) -> None:
    """Reject new steps in code that the run has already passed.

    Such a step would make the run repeat the waits that follow it.
    """
    # After a retry or a handover, new code is free to call different steps.
    if run.has_ended or history.entries[-1].kind in (journal.RETRY, journal.HANDOVER):
        return
    for key in run._steps:
        if key not in history.known and key not in run._undos.waiting:
            why = f"the code asks for the step {name_in(key)}, which the journal lacks"
            raise run._misfit(why)
