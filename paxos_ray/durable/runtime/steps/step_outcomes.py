"""Converts a step attempt's result or exception to an entry for the run's journal.

A result becomes a `RESULT` entry. An exception becomes a `FAILED_ATTEMPT` if the step will be
retried, and otherwise an `ERROR`, which the workflow method receives. The decision is made here, in
the process that has the exception, because the step's `retry_on` needs the exception object.
"""

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.home import home
from paxos_ray.durable.code.import_guard import import_guard
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.runtime.diagnostics.misuse import (
    SAME_ANSWERS_NOTE,
    STEP_EXIT_ADVICE,
    explain_pickling,
    for_user,
)
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.step_values import StepValues
from paxos_ray.durable.workflows.journal import (
    CANCEL,
    ERROR,
    FAILED_ATTEMPT,
    RESULT,
    Entry,
    Version,
    parse_seed,
)
from paxos_ray.durable.workflows.steps import Attempt, apply_retry_on, error_entry
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.errors import (
    DoNotRetry,
    IdempotencyConflict,
    OperationFailed,
    TooLarge,
    format_error,
)
from paxos_ray.machines.user_code.exceptions import TASK_MARK, as_task_error, cause_of

_FUTILE: Final = "\nThere is no further attempt, because a retry of the child would run no step."


class StepOutcomes:
    """Builds the outcomes of the attempts that `runner` executes. Thread-safe."""

    def __init__(self, client: Client, runner: Runner, values: StepValues) -> None:
        self._client = client
        self._runner = runner
        self._values = values

    def success(self, attempt: Attempt, result: Any) -> Entry:
        """Return the entry for an attempt whose function returned.

        Blocks if the attempt's context has `_must_check_calls`.
        """
        # The function may have caught the error from a rejected import, in which case its result is
        # not what the run's own code would produce.
        if (guard := import_guard.get()) and attempt.context in guard.refused:
            return self.failure(attempt, ImportError(guard.refusal))
        if attempt.number > 1 and attempt.context._must_check_calls:  # noqa: SLF001
            try:
                attempt.context._check_calls()  # noqa: SLF001 - internal API
            except Exception as error:  # noqa: BLE001 - any error goes to the workflow method
                return self.failure(attempt, error, isinstance(error, IdempotencyConflict))
        code = attempt.context._group.code  # noqa: SLF001 - internal API
        try:
            payload = self._values.pack(attempt, result)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            subject = f"the result of the step {attempt.method}"
            refusal = OperationFailed(f"{subject} cannot be pickled: {format_error(error)}")
            return error_entry(attempt.step, refusal, is_final=True)
        return Entry(RESULT, attempt.step.key, payload, code.generation)

    def failure(self, attempt: Attempt, error: BaseException, is_last: bool = False) -> Entry:
        """Return the entry for an attempt that raised an error.

        If `is_last` is true, the step is not retried, regardless of its options.
        """
        if attempt.failed_children is not None:
            attempt.failed_children.note_end(error, is_stopped=attempt.is_over)
        attempt.context._note_failure(error)  # noqa: SLF001 - internal API
        with home.set(self._client):
            error = for_user(error, actor=None, exit_advice=STEP_EXIT_ADVICE)
            # Ray wraps a task's exception in its own class, which cannot be stored.
            task_cause = cause_of(error)
            stored = error if task_cause is None else task_cause
            explain_pickling(stored)
            if attempt.keys and attempt.step.failures and not attempt.step.target.is_repeatable:
                with suppress(Exception):  # the exception may be frozen
                    error.add_note(SAME_ANSWERS_NOTE)
            text = failure_of(raised(error))
            is_final = BaseExceptionGroup("", [stored]).subgroup((DoNotRetry, TooLarge)) is not None
            entry = error_entry(attempt.step, stored, text, is_final or is_last)
        if not attempt.is_over:  # consult `retry_on`, with the error as the method would see it
            seen = stored if task_cause is None else as_task_error(task_cause)
            entry = apply_retry_on(attempt.step, entry, seen)
        if attempt.failed_children is not None:
            entry = entry._replace(refusals=attempt.failed_children.refusals)
        if entry.kind == FAILED_ATTEMPT and attempt.retry_after_ms is not None:
            entry = entry._replace(due_ms=self._runner.now_ms() + attempt.retry_after_ms)
        if len(entry.payload) > MESSAGE_BYTES:  # the method receives only the error text
            entry = entry._replace(payload=b"")
        if task_cause is not None and entry.kind == ERROR:  # so that loading wraps it again
            entry = entry._replace(payload=entry.payload + TASK_MARK)
        return entry

    def settle_children(self, attempt: Attempt, entry: Entry) -> Future[bool]:
        """Tell the store which failed children another attempt may retry.

        For an attempt that encountered failed children, call this before reporting its outcome
        `entry` (rule "retried children"). The future says whether another attempt would be futile.
        """
        if entry.kind == CANCEL:
            attempt.failed_children.note_interruption()
        version, _ = parse_seed(attempt.step.seed)
        may_retry = version >= Version.RETRIED_CHILDREN and not attempt.is_over
        has_next_attempt = may_retry and entry.kind == FAILED_ATTEMPT
        settling = attempt.failed_children.settle(self._client, has_next_attempt)
        return asyncio.run_coroutine_threadsafe(settling, shared_loop())

    def after_children(self, attempt: Attempt, entry: Entry, is_futile: bool) -> Entry:
        """Return the final outcome, given the result of `settle_children`.

        If retrying is futile, a step that only waits for a child would get the same error on every
        attempt, so it fails permanently.
        """
        if not (is_futile and attempt.step.target.is_repeatable):
            return entry
        final = self.failure(attempt, attempt.failed_children.error, is_last=True)
        return final._replace(error=final.error + _FUTILE)
