"""Determines how a run's method ended, and formats run errors for users.

A run can go wrong in three ways. If its method raises an exception, the run *fails*, and its
callers receive that exception. If its code cannot replay its journal, the run *pauses* until
different code is deployed. If its code cannot load a signal, only that signal is rejected: it
becomes a dead message, and the run continues.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from paxos_ray.durable.data.protocol import NO_RESULT, encode_error
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.failures import paused
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate
from paxos_ray.durable.runtime.import_waits import ImportPending
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.activation.inbox import Inbox
from paxos_ray.durable.workflows.client.request_names import REQUEST_MARK, request_id_in
from paxos_ray.durable.workflows.execution import ContinueAsNew, Execution
from paxos_ray.durable.workflows.journal import Entry, Misfit
from paxos_ray.machines.actors.schema.run_rows import FAILED
from paxos_ray.machines.errors import InvalidArguments, WrongRunState, format_error

_MAX_NOTE_LENGTH: Final = 8_192


def continuation_of(main: asyncio.Task[Any]) -> ContinueAsNew | None:
    """Return the `continue_as_new` exception if it is the only one that `main` raised."""
    error = None if main.cancelled() else main.exception()
    # A task group wraps its tasks' exceptions.
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        (error,) = error.exceptions
    return error if isinstance(error, ContinueAsNew) else None


def error_of(main: asyncio.Task[Any] | None) -> BaseException | None:
    """Return the exception that the method's task `main` failed with, if any."""
    if main is None or not main.done() or main.cancelled() or continuation_of(main):
        return None
    return main.exception()


def note_for(error: BaseException) -> str:
    """Return the note that a run's status shows for an error that blocks the run."""
    is_plain_reason = type(error) in (Misfit, ImportPending)  # these classes are internal
    why = str(error) if is_plain_reason else format_error(error)
    return why[:_MAX_NOTE_LENGTH]


def pause_or_fail(turn: Turn, why: str) -> Outcome:
    """Return the outcome for a run that is incompatible with its code.

    Normally the run pauses. A run that was just retried fails again instead, so that the retry
    reports the problem and can be repeated.
    """
    if turn.journal and journal.ends_with_retry(turn.journal.rows):
        why = f"it cannot be retried with this code and this state of its actor: {why}"
        return Outcome(NO_RESULT, run=RunUpdate(FAILED, why))
    return paused(why)


def add_advice(error: BaseException, execution: Execution) -> None:
    """Add explanatory notes to a run's error if the cause would be hard to guess."""
    if key := execution.futile_retry:
        error.add_note(
            "The retry did not run any step. The method had continued after the error in the "
            f"step {journal.name_in(key)}, as in `finally` or `except`, so that error still "
            f"stands. To go back to that step, call retry(from_step={key!r})"
        )


def unreadable_signals(loaded: LoadedRun, messages: Sequence[Turn]) -> dict[Turn, str]:
    """Map each signal in `messages` that the run cannot load to its dead-letter error.

    If such a signal reached the journal, it would pause the run on every replay.
    """
    errors = {}
    for message in messages:
        entry = message.delivery.entry
        if entry is not None and entry.kind == journal.SIGNAL and (why := _refusal(loaded, entry)):
            error = InvalidArguments(f"the run {message.message_id!r} {why}")
            errors[message] = format_error(error)
    return errors


def reject_requests(unreadable: dict[Turn, str], effects: Effects) -> dict[Turn, str]:
    """Fail the requests that `unreadable_signals` found and return the remaining signals.

    A request does not need a dead message because its caller receives the error.
    """
    signals = {}
    for message, error in unreadable.items():
        assert message.delivery.entry is not None
        if request_id := request_id_in(message.delivery.entry.name):
            why = error.removeprefix(f"{InvalidArguments.__name__}: ")
            effects.add_reply(request_id, encode_error(InvalidArguments(why)))
        else:
            signals[message] = error
    return signals


def fail_read_requests(run_id: str, inbox: Inbox, effects: Effects) -> None:
    """Fail the requests that a method read but did not reply to before continuing as new."""
    unread = {request_id_in(signal.name) for signal in inbox.unread()}
    why = f"the run {run_id!r} read the request, but continued as new before it replied"
    reply = encode_error(WrongRunState(why))
    for request_id in inbox.unanswered:
        if request_id not in unread:
            effects.add_reply(request_id, reply)


def _refusal(loaded: LoadedRun, signal: Entry) -> str:
    """Return why a signal cannot be delivered to a run, or an empty string if it can.

    Deploying new code may let an ordinary run load the value. It cannot help a pinned run, so for
    pinned runs any error rejects the signal.
    """
    if signal.name.startswith(REQUEST_MARK):  # its caller can be told, so any error counts
        why = loaded.workflow.load_error_of(signal)
        return why and f"cannot load this request: {why}. Send a value that its code can load"
    if not loaded.is_pinned:
        why = loaded.workflow.mismatch_in(signal)
        return why and f"did not receive this signal: {why}. Send it again with the current class"
    try:
        loaded.runner.code.strictly().arguments(signal.payload)
    except InvalidArguments as error:
        return (
            f"is pinned to version {loaded.runner.version} and did not receive this signal: "
            f"{error}. Send a value that its code can load, or move the run and revive this "
            "message"
        )
    return ""
