"""Runs the attempts at steps: in the calling thread until the function returns, and in one shared
event loop if it returns something to await. Nothing that a step raises leaves this module."""

from __future__ import annotations

import asyncio
import decimal
import inspect
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from subprocess import CalledProcessError
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.home import AtHome
from paxos_ray.client.repeats import Repeat, repeats
from paxos_ray.client.response import Response
from paxos_ray.client.waiting_writes import CHECK_INTERVAL_S
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.code.import_guard import import_guard
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.code.task_errors import TASK_MARK, as_task_error, cause_of
from paxos_ray.durable.collections.owner import current_collections
from paxos_ray.durable.data.invocation import DetachedInvocation
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.durable.runtime.django_connections import (
    DJANGO,
    async_connections,
    close_old_connections,
)
from paxos_ray.durable.runtime.hooks import call_within
from paxos_ray.durable.runtime.kept_grants import warn_of_kept_grants
from paxos_ray.durable.runtime.misuse import (
    SAME_ANSWERS_NOTE,
    STEP_EXIT_ADVICE,
    explain_pickling,
    for_user,
)
from paxos_ray.durable.runtime.process_loop import process_loop
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.step_loop import Awaiting, current_awaiting, new_step_loop, serve
from paxos_ray.durable.runtime.step_values import StepValues
from paxos_ray.durable.workflow_contexts import StepContext
from paxos_ray.durable.workflows.execution import current_execution
from paxos_ray.durable.workflows.journal import (
    CANCEL,
    ERROR,
    FAILED_ATTEMPT,
    RESULT,
    Entry,
    Version,
    parse_seed,
)
from paxos_ray.durable.workflows.run import Run
from paxos_ray.durable.workflows.steps import Attempt, decided, error_entry
from paxos_ray.handles.idempotency import current_step
from paxos_ray.handles.methods import Method
from paxos_ray.handles.step_grants import step_grants
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import DoNotRetry, OperationFailed, TooLarge, format_error
from paxos_ray.machines.level import Feature
from paxos_ray.machines.pickling.changed_classes import receiver

SIGNAL_WAIT_S: Final = 5.0
"""How long a program has to end, after a signal has killed the subprocess of one of its steps."""

_END_CODES: Final = -signal.SIGINT, -signal.SIGTERM, -signal.SIGHUP, 128 + signal.SIGINT
_KILL_S: Final = 5.0  # how long Ray may take to kill a task
_PLAIN_RESULTS: Final = frozenset((type(None), bool, int, float, str, bytes, tuple, list, dict))
_FUTILE: Final = "\nThere is no further attempt, because a retry of the child would run no step."


class StepRunner:
    """Runs the steps of the actors of `runner`. `report` is as `StepQueue.report`, for any thread.
    Unless its event loop `has_own_thread`, call `serve`."""

    def __init__(
        self,
        client: Client,
        runner: Runner,
        report: Callable[[Attempt, Entry], None],
        has_own_thread: bool = True,
    ) -> None:
        self._has_own_thread = has_own_thread
        self._client = client
        self._runner = runner
        self._report = report
        self._values = StepValues(client, runner)
        self._no_collections = runner.states.new_collections()
        self._loop: asyncio.AbstractEventLoop | None = None
        is_shared = has_own_thread and runner.code.hosting.shared_loop
        self._tasks: set[asyncio.Task[None]] | None = set() if is_shared else None
        """The tasks of its steps, if their loop outlasts it."""
        self._is_closed = False
        self._lock = threading.Lock()

    def run(self, attempt: Attempt) -> Entry | None:
        """Begin an attempt. Returns its outcome, or None if that will be reported."""
        if DJANGO in sys.modules:
            close_old_connections()
        entry = attempt.step.variables.copy().run(self._run, attempt)
        if DJANGO in sys.modules:
            close_old_connections()
        while entry is not None and attempt.context._waits_for_room():  # noqa: SLF001
            time.sleep(CHECK_INTERVAL_S)
        if entry is not None and attempt.failed_children is not None:
            is_futile = self._settle_children(attempt, entry).result()
            entry = self._after_children(attempt, entry, is_futile)
        return entry and self._ended(attempt, entry)

    def serve(self, attempt: Attempt) -> None:
        """Run the event loop of the only `attempt` in this thread, until `close`."""
        if self._loop is not None:
            serve(self._loop, lambda error: self._report(attempt, self._failure(attempt, error)))

    def interrupt(self, attempt: Attempt) -> None:
        """An attempt is stopped, or abandoned. For any thread."""
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._cancel, attempt)

    def close(self) -> None:
        """End the coroutines of all steps."""
        with self._lock:
            self._is_closed = True
            if self._loop is not None:
                self._loop.call_soon_threadsafe(self._end_tasks, self._loop)

    def _end_tasks(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._tasks is None:
            loop.stop()
        for task in self._tasks or ():
            task.cancel()

    def _run(self, attempt: Attempt) -> Entry | None:
        self._enter(attempt)
        try:
            if attempt.span is not None:
                attempt.span.enter()
            if guard := import_guard.get():
                guard.check_files()
            if attempt.step.options.undo:
                self._give_up_children(attempt)
            call = self._values.call_of(attempt)
            attempt.is_called = True
            hook = attempt.context._group.code.hosting.around  # noqa: SLF001 - not for users
            is_plain_call = hook is None or attempt.step.target.is_remote
            result = _call(call) if is_plain_call else call_within(hook, call)
            is_plain = type(result) in _PLAIN_RESULTS
            if not is_plain and inspect.isawaitable(result) and not isinstance(result, Run):
                attempt.is_called = False  # a busy loop may begin it much later
                self._pass_to_loop(attempt, result)
                return None
        except BaseException as error:  # noqa: BLE001 - the method gets it, whatever it is
            if self._may_end_program(error):
                time.sleep(SIGNAL_WAIT_S)
            return self._failure(attempt, error)
        entry = self._success(attempt, result)
        return self._store(attempt, entry) if self._values.must_store(attempt, entry) else entry

    def _may_end_program(self, error: BaseException) -> bool:
        """Whether the signal that has failed a step may also be ending the program that embeds the
        island. A terminal and systemd signal all its processes. A stopping host drops failures."""
        causes = error, error.__cause__, error.__context__
        codes = (each.returncode for each in causes if isinstance(each, CalledProcessError))
        is_signalled = any(code in _END_CODES for code in codes)
        return is_signalled and isinstance(self._client.link.hosts, ProgramHosts)

    def _give_up_children(self, undo: Attempt) -> None:
        """Keep handlers and filters from retrying the children whose work this step may undo."""
        if self._runner.level() >= Feature.DEPENDENT_RUNS:
            operation = change_of(
                self._runner.name, Store.give_up_children, undo.actor.key, undo.run_id
            )
            writing = ask_island(self._client, operation)
            Context().run(asyncio.run_coroutine_threadsafe, writing, shared_loop()).result()

    def _enter(self, attempt: Attempt) -> None:
        """Replace the variables of the workflow's method by those of the step."""
        outer = current_context.get()
        step = attempt.step
        id = f"{outer.call_id} {step.key}"
        if step.redone:  # its work may have been undone, so it must not count as a repetition
            id += f" {step.redone}"
        invocation = DetachedInvocation(attempt.actor.key, id, attempts=step.failures)
        runner = getattr(outer, "_group", self._runner)  # the run may be pinned to earlier code
        attempt.context = StepContext(runner, invocation, outer.run_id, attempt, self._report)
        current_context.set(attempt.context)
        current_step.set(attempt.context)
        receiver.set(runner.code.answers)
        if attempt.number > 1 and attempt.context._is_repeat:  # noqa: SLF001 - not for users
            name = f"the step {attempt.method}"
            repeats[attempt.context] = Repeat(name, True, self._client.core, self._runner.warn)
        current_execution.set(None)
        current_collections.set(self._no_collections)
        # Programs change this one in place, and a replay would miss such a change by a step.
        decimal.setcontext(decimal.getcontext().copy())

    def _pass_to_loop(self, attempt: Attempt, awaitable: Any) -> None:
        def close_coroutine(_: object = None) -> None:
            """Python warns of a coroutine that never begins, as when the host ends first."""
            if inspect.iscoroutine(awaitable):
                awaitable.close()

        def begin() -> None:
            if DJANGO in sys.modules:
                async_connections.check()
            task = asyncio.create_task(self._await(attempt, awaitable))
            task.add_done_callback(close_coroutine)
            if self._tasks is not None:
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

        with self._lock:
            if not self._is_closed:
                self._step_loop().call_soon_threadsafe(begin)
                return
        close_coroutine()

    async def _await(self, attempt: Attempt, awaitable: Any) -> None:
        task: Any = asyncio.current_task()
        awaiting = Awaiting(attempt, task, awaitable, set(), set(), self._cancel_ray_task)
        current_awaiting.set(awaiting)
        attempt.task = awaiting
        attempt.is_called = True
        context = attempt.context
        context._loop = task.get_loop()  # noqa: SLF001 - not for users
        attempt.is_ray_task = self._client.link.hosts.is_task(awaitable)
        watch = self._watch(attempt, awaitable) if attempt.is_ray_task else None
        stored = None
        try:
            # If it was stopped before it had a task, `interrupt` has found nothing to cancel.
            if attempt.is_over:
                self._cancel(attempt)
                if inspect.iscoroutine(awaitable):  # it could do its work without noticing
                    awaitable.close()
                    await asyncio.sleep(0)  # raises the `CancelledError`
            if attempt.is_ray_task and attempt.step.options.by_reference:
                stored = await self._values.store_by_task(attempt, awaitable)
            entry = stored or self._success(attempt, await awaitable)
        except BaseException as error:  # noqa: BLE001 - the method gets it, whatever it is
            if self._may_end_program(error):
                with suppress(asyncio.CancelledError):  # the attempt still needs its report
                    await asyncio.sleep(SIGNAL_WAIT_S)
            if attempt.is_over and attempt.is_ray_task:
                attempt.has_noticed = True
            reason = watch.result() if watch and watch.done() else error
            entry = Entry(CANCEL) if attempt.has_noticed else self._failure(attempt, reason)
        finally:
            if watch:
                watch.cancel()
            if awaiting.ray_tasks:
                await self._end_ray_tasks(awaiting)
            attempt.task = None
        while context._waits_for_room():  # noqa: ASYNC110, SLF001 - no event tells of room
            await asyncio.sleep(CHECK_INTERVAL_S)
        if stored is None and self._values.must_store(attempt, entry):
            entry = await asyncio.to_thread(self._store, attempt, entry)
        if attempt.failed_children is not None:
            is_futile = await asyncio.wrap_future(self._settle_children(attempt, entry))
            entry = self._after_children(attempt, entry, is_futile)
        if attempt.is_over and (threads := awaiting.threads.copy()):
            await asyncio.gather(*map(asyncio.wrap_future, threads), return_exceptions=True)
            attempt.has_late_thread = any(not (t.cancelled() or t.exception()) for t in threads)
        self._report(attempt, self._ended(attempt, entry))
        current_awaiting.set(None)  # it refers to this task, and the cycle would keep the whole run

    def _settle_children(self, attempt: Attempt, entry: Entry) -> Future[bool]:
        """See `FailedChildren.settle`."""
        if entry.kind == CANCEL:
            attempt.failed_children.note_interruption()
        version, _ = parse_seed(attempt.step.seed)
        may_retry = version >= Version.RETRIED_CHILDREN and not attempt.is_over
        has_next_attempt = may_retry and entry.kind == FAILED_ATTEMPT
        settling = attempt.failed_children.settle(self._client, has_next_attempt)
        return asyncio.run_coroutine_threadsafe(settling, shared_loop())

    def _after_children(self, attempt: Attempt, entry: Entry, is_futile: bool) -> Entry:
        """A step that only waits for a child would get the same error in each further attempt."""
        if not (is_futile and attempt.step.target.is_repeatable):
            return entry
        final = self._failure(attempt, attempt.failed_children.error, is_last=True)
        return final._replace(error=final.error + _FUTILE)

    def _watch(self, attempt: Attempt, reference: Any) -> asyncio.Task[Exception] | None:
        call = attempt.step.call
        return self._client.link.hosts.watch_task(getattr(call, "func", call), reference)

    def _cancel(self, attempt: Attempt) -> None:
        """Cancel the work of an attempt if that is possible, and else wait for it. In the loop."""
        if attempt.task is None:
            return
        task, awaitable = attempt.task.task, attempt.task.awaitable
        if attempt.is_ray_task:
            self._client.link.hosts.cancel_task(awaitable, force=attempt.is_abandoned)
            if attempt.is_abandoned:  # the method of a Ray actor cannot be killed
                task.get_loop().call_later(_KILL_S, task.cancel)
        elif not _is_plain_call(attempt, awaitable):
            attempt.has_noticed = True
            task.cancel()

    def _cancel_ray_task(self, awaiting: Awaiting, reference: Any) -> None:
        """A coroutine has stopped waiting for an ObjectRef. If that is because of its own timeout,
        it may wait again."""
        hosts = self._client.link.hosts
        if reference in awaiting.ray_tasks or not hosts.is_task(reference):
            return
        if awaiting.attempt.is_over and awaiting.attempt.task is awaiting:
            awaiting.ray_tasks.add(reference)
            # Ray drops a cancellation while an earlier one is on its way, also one with force.
            hosts.cancel_task(reference, force=awaiting.attempt.is_abandoned)

    async def _end_ray_tasks(self, awaiting: Awaiting) -> None:
        """Wait for the cancelled tasks of a coroutine, and kill those that outlast its grace."""
        references = awaiting.ray_tasks.copy()
        if not awaiting.attempt.is_abandoned:
            with suppress(asyncio.CancelledError):  # it is abandoned now
                await asyncio.gather(*references, return_exceptions=True)
        for reference in references:
            self._client.link.hosts.cancel_task(reference, force=True)

    def _ended(self, attempt: Attempt, entry: Entry) -> Entry:
        """End an attempt with this outcome. No activation gives a late one its time."""
        if repeats:
            repeats.pop(attempt.context, None)
        if step_grants:
            warn_of_kept_grants(attempt, entry, self._runner.warn)
        return entry._replace(time_ms=self._runner.now_ms()) if attempt.is_over else entry

    def _success(self, attempt: Attempt, result: Any) -> Entry:
        if (guard := import_guard.get()) and attempt.context in guard.refused:  # it was caught
            return self._failure(attempt, ImportError(guard.refusal))
        code = attempt.context._group.code  # noqa: SLF001 - not for users
        try:
            payload = self._values.pack(attempt, result)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            subject = f"the result of the step {attempt.method}"
            refusal = OperationFailed(f"{subject} cannot be pickled: {format_error(error)}")
            return error_entry(attempt.step, refusal, is_final=True)
        return Entry(RESULT, attempt.step.key, payload, code.generation)

    def _store(self, attempt: Attempt, entry: Entry) -> Entry:
        try:
            return self._values.store(attempt, entry)
        except BaseException as error:  # noqa: BLE001 - the method gets it, whatever it is
            if self._may_end_program(error):
                time.sleep(SIGNAL_WAIT_S)
            return self._failure(attempt, error)

    def _failure(self, attempt: Attempt, error: BaseException, is_last: bool = False) -> Entry:
        if attempt.failed_children is not None:
            attempt.failed_children.note_end(error, is_stopped=attempt.is_over)
        attempt.context._warn_of_grants(f"the step {attempt.method}")  # noqa: SLF001
        with AtHome(self._client):
            error = for_user(error, actor=None, exit_advice=STEP_EXIT_ADVICE)
            cause = cause_of(error)
            explain_pickling(error if cause is None else cause)
            if attempt.keys and attempt.step.failures and not attempt.step.target.is_repeatable:
                with suppress(Exception):  # it may be frozen
                    error.add_note(SAME_ANSWERS_NOTE)
            text = failure_of(raised(error))
            error = error if cause is None else cause
            is_final = BaseExceptionGroup("", [error]).subgroup((DoNotRetry, TooLarge)) is not None
            entry = error_entry(attempt.step, error, text, is_final or is_last)
        if not attempt.is_over:
            entry = decided(attempt.step, entry, error if cause is None else as_task_error(cause))
        if entry.kind == FAILED_ATTEMPT and attempt.retry_after_ms is not None:
            entry = entry._replace(due_ms=self._runner.now_ms() + attempt.retry_after_ms)
        if len(entry.payload) > MESSAGE_BYTES:  # the method gets only its text
            entry = entry._replace(payload=b"")
        if cause is not None and entry.kind == ERROR:
            entry = entry._replace(payload=entry.payload + TASK_MARK)
        return entry

    def _step_loop(self) -> asyncio.AbstractEventLoop:
        """The event loop that coroutine steps share. The caller must hold the lock."""
        if self._loop is None:
            is_own = self._tasks is None
            self._loop = new_step_loop(self._has_own_thread) if is_own else process_loop()
        return self._loop


def _call(call: Any) -> Any:
    """Call the function of a step. The waits of handles need no thread."""
    if type(call) is partial and "timeout_s" not in call.keywords:
        function: Any = call.func
        if isinstance(function, Method):
            return function.remote(*call.args, **call.keywords)  # type: ignore[attr-defined]
        if getattr(function, "__func__", None) is Run.result and not call.args:
            return _result_of(function.__self__)
    return call()


def _is_plain_call(attempt: Attempt, awaitable: Any) -> bool:
    """Whether an attempt waits for a call of a handle, which is applied in any case. The call of a
    workflow does not count: its run may take days, and has its own journal."""
    function = getattr(attempt.step.call, "func", None)
    is_workflow = isinstance(function, ActorMethod) and function._is_workflow  # noqa: SLF001
    return isinstance(awaitable, Response) and not is_workflow


async def _result_of(run: Run[Any]) -> Any:
    return await run
