"""Runs step attempts, in a host or in a detached step's process.

An attempt starts in the calling thread, which invokes the step function with a `StepContext`.
Usually the function does all the work, and `StepRunner.run` returns the outcome. If it returns an
awaitable, such as a coroutine or a Ray task's reference, the thread is released. The attempt then
continues in an event loop that all such steps share (`step_tasks`), and its outcome is reported
later. Either way, the outcome is an entry for the run's journal (`step_outcomes`). A step's
exceptions never escape this module.

A running attempt can be *stopped*, for example by a timeout or a cancellation, which sets
`is_over`. A thread cannot be interrupted, so the function may finish anyway, and its outcome is
recorded as late. Once the function has observed the stop (`has_noticed`), its work may be
incomplete, and the attempt counts as cancelled. If it is still running after the step's *grace
period*, `grace_s`, it is abandoned (`is_abandoned`).
"""

import asyncio
import decimal
import inspect
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from subprocess import CalledProcessError
from types import MethodType
from typing import Any, Final, cast

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.steps import Repeat, repeats
from paxos_ray.client.waiting_writes import CHECK_INTERVAL_S
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.code.import_guard import import_guard
from paxos_ray.durable.collections.owner import current_collections
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.runtime.diagnostics.kept_grants import warn_of_kept_grants
from paxos_ray.durable.runtime.hooks import (
    DJANGO,
    call_within,
    close_old_connections,
)
from paxos_ray.durable.runtime.program_stop import stop_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.step_values import StepValues
from paxos_ray.durable.runtime.steps.step_loop import Awaiting, current_awaiting
from paxos_ray.durable.runtime.steps.step_outcomes import StepOutcomes
from paxos_ray.durable.runtime.steps.step_tasks import StepTasks
from paxos_ray.durable.unstored.numeric_settings import TORCH, GradientMode, gradient_mode
from paxos_ray.durable.workflow_contexts.changed_calls import ChangedCalls
from paxos_ray.durable.workflow_contexts.run import RunContext
from paxos_ray.durable.workflow_contexts.step import StepContext
from paxos_ray.durable.workflows.diagnostics.other_islands import warn_of_overtaking
from paxos_ray.durable.workflows.execution import current_execution
from paxos_ray.durable.workflows.journal import (
    CANCEL,
    RESULT,
    Entry,
)
from paxos_ray.durable.workflows.run import Run
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.handles.idempotency import current_step
from paxos_ray.handles.methods import Method
from paxos_ray.handles.step_grants import step_grants
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.changed_classes import receiver

SIGNAL_WAIT_S: Final = 5.0
"""How long to wait for the program to exit after a signal kills a step's subprocess."""

_SIGNAL_CODES: Final = -signal.SIGINT, -signal.SIGTERM, -signal.SIGHUP, 128 + signal.SIGINT
"""The exit codes of a subprocess that a terminal or systemd killed."""

_MAX_DROPPED_CALLEES: Final = 100
"""How many unfinished callees the journal lists with a result, for later undos to watch."""

_PLAIN_RESULTS: Final = frozenset((type(None), bool, int, float, str, bytes, tuple, list, dict))
"""Common result types. None is awaitable, so they skip the slow check for awaitables."""


class StepRunner:
    """Runs the steps of `runner`'s actors.

    Args:
        report: Called from any thread with output, checkpoints and the outcomes that `run` does not
            return.
        has_own_thread: Whether the steps' event loop has a dedicated thread, as in a host. A
            detached step's process instead runs the loop in its main thread by calling `serve`.
    """

    def __init__(
        self,
        client: Client,
        runner: Runner,
        report: Callable[[Attempt, Entry], None],
        has_own_thread: bool = True,
    ) -> None:
        self._client = client
        self._runner = runner
        self._report = report
        self._changed_calls = ChangedCalls(runner.warn)
        self._values = StepValues(client, runner)
        self._outcomes = StepOutcomes(client, runner, self._values)
        uses_process_loop = has_own_thread and bool(runner.code.hosting.shared_loop)
        self.tasks = StepTasks(client, uses_process_loop, has_own_thread)
        # The actor's are off limits to steps.
        self._no_collections = runner.states.new_collections()

    def run(self, attempt: Attempt) -> Entry | None:
        """Start an attempt and return its outcome, or None if it continues in the event loop."""
        if DJANGO in sys.modules:
            close_old_connections()
        call: Callable[[Attempt], Entry | None] = self._call_function
        if TORCH in sys.modules:
            call = partial(GradientMode().run, call)
        entry = attempt.step.variables.copy().run(call, attempt)
        if DJANGO in sys.modules:
            close_old_connections()
        if entry is None:
            return None
        while attempt.context._waits_for_room():  # noqa: SLF001 - internal API
            time.sleep(CHECK_INTERVAL_S)
        if attempt.failed_children is not None:
            is_futile = self._outcomes.settle_children(attempt, entry).result()
            entry = self._outcomes.after_children(attempt, entry, is_futile)
        return self._finish(attempt, entry)

    def serve(self, attempt: Attempt) -> None:
        """Run the event loop for a single attempt in this thread until `tasks` is closed."""
        self.tasks.serve(
            lambda error: self._report(attempt, self._outcomes.failure(attempt, error))
        )

    # -- in the attempt's thread ----------------------------------------------------------------

    def _call_function(self, attempt: Attempt) -> Entry | None:
        """Call the step function with a copy of its workflow's context variables.

        See `run` for the return value.
        """
        runner = self._set_variables(attempt)
        try:
            if attempt.span is not None:
                attempt.span.enter()
            if guard := import_guard.get():
                guard.check_files()
            if attempt.step.options.undo:
                preparing = self._prepare_undo(attempt)
                Context().run(asyncio.run_coroutine_threadsafe, preparing, shared_loop()).result()
                warn_of_overtaking(attempt, runner.warn)
            call = self._values.call_of(attempt)
            attempt.is_called = True
            hook = runner.code.hosting.around
            needs_no_hook = hook is None or attempt.step.target.is_remote
            result = _call(call) if needs_no_hook else call_within(hook, call)
            is_plain = type(result) in _PLAIN_RESULTS
            # A `Run` is awaitable, but a step that starts a run returns the handle itself.
            if not is_plain and inspect.isawaitable(result) and not isinstance(result, Run):
                # The work starts only when the event loop gets to it, which may be much later.
                attempt.is_called = False
                attempt.context._thread = None  # noqa: SLF001 - internal API
                self.tasks.start(partial(self._continue_in_loop, attempt, result), result)
                return None
        except BaseException as error:  # noqa: BLE001 - any error goes to the workflow method
            return self._failure_in_thread(attempt, error)
        entry = self._outcomes.success(attempt, result)
        is_large = self._values.must_store(attempt, entry)
        return self._store_result(attempt, entry) if is_large else entry

    def _set_variables(self, attempt: Attempt) -> Runner:
        """Replace the workflow method's context variables with the step's.

        Returns the runner for the run's code, which is an earlier version if the run is pinned.
        """
        run = current_context.get()  # only a stand-in in a detached step's process
        runner = self._runner
        if isinstance(run, RunContext):
            runner = cast(Runner, run._group)  # noqa: SLF001 - internal API
        step = attempt.step
        id = step.invocation_id(run.call_id)
        invocation = DetachedInvocation(attempt.actor.key, id, attempts=step.failures)
        attempt.context = StepContext(runner, invocation, run.run_id, attempt, self._report)
        attempt.context._changed_calls = self._changed_calls  # noqa: SLF001 - internal API
        current_context.set(attempt.context)
        current_step.set(attempt.context)
        receiver.set(runner.code.answers)
        if attempt.number > 1 and attempt.context._is_repeat:  # noqa: SLF001 - internal API
            attempt.context._prepare_rerun()  # noqa: SLF001 - internal API
            name = f"the step {attempt.method}"
            repeats[attempt.context] = Repeat(name, True, self._client.core, self._runner.warn)
        current_execution.set(None)
        current_collections.set(self._no_collections)
        # Programs mutate the decimal context in place. If a step shared it with the method, a
        # replay would miss the change.
        decimal.setcontext(decimal.getcontext().copy())
        gradient_mode.set(GradientMode())
        return runner

    async def _prepare_undo(self, undo: Attempt) -> None:
        """Keep handlers and filters from retrying the children whose work this step may undo."""
        operation = change_of(
            self._runner.name, Store.give_up_children, undo.actor.key, undo.run_id
        )
        await ask_island(self._client, operation)

    def _store_result(self, attempt: Attempt, entry: Entry) -> Entry:
        """Store a result as a large value and return a placeholder entry or a failure."""
        if attempt.is_erased:
            return Entry(CANCEL)
        try:
            return self._values.store(attempt, entry)
        except BaseException as error:  # noqa: BLE001 - any error goes to the workflow method
            return self._failure_in_thread(attempt, error)

    def _failure_in_thread(self, attempt: Attempt, error: BaseException) -> Entry:
        if self._may_end_program(error):
            time.sleep(SIGNAL_WAIT_S)
        return self._outcomes.failure(attempt, error)

    # -- in the event loop ----------------------------------------------------------------------

    async def _continue_in_loop(self, attempt: Attempt, awaitable: Any) -> None:
        """Await the step function's return value and report the attempt's outcome."""
        task: Any = asyncio.current_task()
        awaiting = Awaiting(attempt, task, awaitable, set(), set(), self.tasks.on_cancelled_wait)
        current_awaiting.set(awaiting)
        attempt.task = awaiting
        attempt.is_called = True
        context = attempt.context
        context._loop = task.get_loop()  # noqa: SLF001 - internal API
        entry, is_stored = await self._await_outcome(awaiting)
        while context._waits_for_room():  # noqa: ASYNC110, SLF001 - no event signals capacity
            await asyncio.sleep(CHECK_INTERVAL_S)
        if not is_stored and self._values.must_store(attempt, entry):
            entry = await asyncio.to_thread(self._store_result, attempt, entry)
        if attempt.failed_children is not None:
            is_futile = await asyncio.wrap_future(self._outcomes.settle_children(attempt, entry))
            entry = self._outcomes.after_children(attempt, entry, is_futile)
        # Cancelling a coroutine does not stop the threads that it has started.
        if attempt.is_over and (threads := awaiting.threads.copy()):
            await asyncio.gather(*map(asyncio.wrap_future, threads), return_exceptions=True)
            attempt.has_late_thread |= any(not (t.cancelled() or t.exception()) for t in threads)
        self._report(attempt, self._finish(attempt, entry))
        current_awaiting.set(None)  # break a reference cycle that would retain the whole run

    async def _await_outcome(self, awaiting: Awaiting) -> tuple[Entry, bool]:
        """Return the entry for the awaitable's result or error.

        Also returns whether a Ray task has already stored the result as a large value.
        """
        attempt = awaiting.attempt
        awaitable = awaiting.awaitable
        attempt.is_ray_task = self._client.link.hosts.is_task(awaitable)
        watch = self._watch_ray_task(attempt, awaitable) if attempt.is_ray_task else None
        stored = None
        try:
            # If the attempt was stopped before it had a task, `interrupt` found nothing to cancel.
            if attempt.is_over:
                self.tasks.cancel(attempt)
                if inspect.iscoroutine(awaitable):  # it might finish without noticing the stop
                    awaitable.close()
                    await asyncio.sleep(0)  # raises the `CancelledError`
            if attempt.is_ray_task and attempt.step.options.by_reference:
                stored = await self._values.store_by_task(attempt, awaitable)
            if (entry := stored) is None:
                succeed = partial(self._outcomes.success, attempt, await awaitable)
                blocks = attempt.number > 1 and attempt.context._must_check_calls  # noqa: SLF001
                entry = await asyncio.to_thread(succeed) if blocks else succeed()
        except BaseException as error:  # noqa: BLE001 - any error goes to the workflow method
            if self._may_end_program(error):
                with suppress(asyncio.CancelledError):  # the attempt still needs its report
                    await asyncio.sleep(SIGNAL_WAIT_S)
            if attempt.is_over and attempt.is_ray_task:
                attempt.has_noticed = True
            reason = watch.result() if watch and watch.done() else error
            is_cancelled = attempt.has_noticed
            entry = Entry(CANCEL) if is_cancelled else self._outcomes.failure(attempt, reason)
        finally:
            if watch:
                watch.cancel()
            if awaiting.ray_tasks:
                await self.tasks.end_ray_tasks(awaiting)
            attempt.task = None
        return entry, stored is not None

    def _watch_ray_task(self, attempt: Attempt, reference: Any) -> asyncio.Task[Exception] | None:
        """Cancel a Ray task if its placement group, when it has one, is removed.

        The returned task then yields the error for the step.
        """
        call = attempt.step.call
        function = call.func if isinstance(call, partial) else call
        return self._client.link.hosts.watch_task(function, reference)

    # -- in the thread or the event loop --------------------------------------------------------

    def _may_end_program(self, error: BaseException) -> bool:
        """Return whether the signal that killed a step's subprocess may also stop the program.

        A terminal or systemd signals all processes of the embedding program together. The step is
        not at fault in that case, so its failure waits for the program to notice its own signal.
        """
        causes = error, error.__cause__, error.__context__
        codes = (each.returncode for each in causes if isinstance(each, CalledProcessError))
        is_signalled = any(code in _SIGNAL_CODES for code in codes)
        stop = stop_of(self._client) if is_signalled else None
        return stop is not None and not stop.holds_failures

    def _finish(self, attempt: Attempt, entry: Entry) -> Entry:
        """Clear what handles tracked for an attempt and return its outcome.

        An entry is normally timestamped by the activation that consumes it. A late entry never
        reaches an activation, so it is timestamped here.
        """
        attempt.context._take_back()  # noqa: SLF001 - internal API
        if repeats:
            repeats.pop(attempt.context, None)
        if attempt.context._ids:  # noqa: SLF001 - internal API
            attempt.context._end_calls(entry.kind == RESULT)  # noqa: SLF001 - internal API
        if entry.kind != RESULT or attempt.is_over:
            attempt.context._let_grants_expire(f"the step {attempt.method}")  # noqa: SLF001
        if step_grants:
            warn_of_kept_grants(attempt, entry, self._runner.warn)
        if attempt.callees and entry.kind == RESULT and not attempt.step.options.undo:
            callees = dict.fromkeys(attempt.callees.copy().values())
            rows = tuple((attempt.step.key, *callee) for callee in callees)
            entry = entry._replace(callees=rows[-_MAX_DROPPED_CALLEES:])
        if attempt.is_erased:  # its result or error must not reach the log
            attempt.has_noticed = True
            entry = Entry(CANCEL)
        return entry._replace(time_ms=self._runner.now_ms()) if attempt.is_over else entry


def _call(call: Any) -> Any:
    """Call a step function.

    If it only waits for a handle call or a run, returns an awaitable instead so that the wait does
    not occupy a thread.
    """
    if type(call) is partial and type(call.func) is MethodType and call.func.__func__ is Run.ask:
        return cast("Run[Any]", call.func.__self__).ask_async(*call.args, **call.keywords)
    if type(call) is partial and "timeout_s" not in call.keywords:
        function: Any = call.func
        if isinstance(function, Method):
            return function.remote(*call.args, **call.keywords)  # type: ignore[attr-defined]
        if getattr(function, "__func__", None) is Run.result and not call.args:
            return _result_of(function.__self__)
    return call()


async def _result_of(run: Run[Any]) -> Any:
    return await run
