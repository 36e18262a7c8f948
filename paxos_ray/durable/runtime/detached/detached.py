"""A detached step's process, which runs one attempt and outlives its host.

The process talks only to the store, so any later host can monitor it (see `detached_steps`). First
it *claims* the attempt in the log. Only one claim succeeds, so the function runs once even if two
hosts have each created a process. Then it calls the step function in its main thread.

Meanwhile, a task in the client's event loop *reports* the step's output, its checkpoints and
finally its outcome. The responses tell the process whether the attempt is still wanted. The process
exits when the store has the outcome, when the attempt exceeds its grace period, or when it must
leave a node that Ray is draining. `AttemptReports` makes these decisions, and this module provides
the threads.
"""

import asyncio
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, NamedTuple, NoReturn

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.tracing import continue_trace
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.code.import_guard import ImportGuard, import_guard
from paxos_ray.durable.code.installed_code import recorded_code
from paxos_ray.durable.data.deployment_fields import source_of
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.host.steps.permits import START_S
from paxos_ray.durable.runtime.detached.attempt_reports import AttemptReports, claim, is_claimed_by
from paxos_ray.durable.runtime.detached.process_waits import report_waits
from paxos_ray.durable.runtime.diagnostics.step_changes import CopyWatch
from paxos_ray.durable.runtime.loaded_run import check_guard
from paxos_ray.durable.runtime.observability.log_records import add_attributes
from paxos_ray.durable.runtime.observability.spans import flush_spans
from paxos_ray.durable.runtime.program_stop import NOTICE_DELAY_S, ProgramStop, describe, stop_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.step_processes import NO_IMPORT, OTHER_FILES, StepJob
from paxos_ray.durable.runtime.steps.step_runner import StepRunner
from paxos_ray.durable.source.loading import ImportFailed, install
from paxos_ray.durable.workflows.diagnostics.other_islands import warn_of_abandoning
from paxos_ray.durable.workflows.journal import (
    ERROR,
    FAILED_ATTEMPT,
    PROGRESS,
    RESULT,
    STARTED,
    Entry,
    Misfit,
    name_in,
)
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.steps import Attempt, Step, StepOptions, Target, error_entry
from paxos_ray.machines.actors.schema.step_rows import AttemptView, Callee
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidArguments, NoContext, format_error
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.machines.user_code.applications import turn_imports
from paxos_ray.retry import spawn, within
from paxos_ray.system import real_time
from paxos_ray.wire.errors import PaxosError


class _RunContextStub(NamedTuple):
    """A stand-in for the run's `RunContext`, which exists only in the host."""

    call_id: str
    run_id: str


class _ActorStub(NamedTuple):
    """A stand-in for `Attempt.actor`, the host's record of the run's actor."""

    key: str


class AttemptProcess:
    """Runs `job` in `process`, polling the store every `poll_s` seconds.

    Calls `end`, from any thread, when the work is done or the function must not continue. The
    argument says whether the process must exit as if it had crashed, so that the function cannot
    react. On test and embedded islands, the "process" is a thread.
    """

    def __init__(
        self,
        client: Client,
        process: Process,
        job: StepJob,
        end: Callable[[bool], None],
        poll_s: float,
    ) -> None:
        add_attributes()
        self._process = process
        self._client = client
        self._job = job
        self._end = end
        self._poll_s = poll_s
        self._began = real_time.monotonic()
        self._loop = shared_loop()
        self._has_news = asyncio.Event()
        self._has_ended = threading.Event()
        self._claimant = process.claimant(secrets.token_hex(8))
        self._steps: StepRunner | None = None
        self._attempt = _attempt_for(job)
        self._reports = AttemptReports(job.group, self._attempt, self._claimant, self._interrupt)
        self._attempt.on_callee = self._on_callee
        client.is_in_host = True

    def run(self, owns_process: bool = False) -> None:
        """Claim the attempt, call its function in this thread, and return after `end`.

        The application's modules are installed in the process only if `owns_process` is true.
        """
        # A step's timeouts start at the claim. Importing an application can be slow, so do it
        # first.
        loaded = self._load(owns_process) if source_of(self._job.deployment) else None
        if not self._claim():
            self._end(False)
            return
        asyncio.run_coroutine_threadsafe(self._send_reports(), self._loop)
        if loaded is None:
            loaded = self._load(owns_process)
        entry = loaded if isinstance(loaded, Entry) else self._call(loaded)
        if entry is not None:
            self._report(self._attempt, entry)
        elif self._steps is not None:
            # Coroutines run here too, because only the main thread can install signal handlers.
            self._steps.serve(self._attempt)
        self._has_ended.wait()

    def drain(self, deadline_ms: float, has_room_elsewhere: bool) -> None:
        """Record that Ray will remove the node at the deadline. See `AttemptReports.drain`."""
        self._reports.drain(deadline_ms, has_room_elsewhere)

    # -- in the thread that called `run` --------------------------------------------------------

    def _claim(self) -> bool:
        """Try to claim the attempt for this process and return whether that succeeded."""
        place = self._process.address, self._process.pid
        operation = claim(self._job.group, self._job.name, self._claimant, *place)
        claiming = asyncio.run_coroutine_threadsafe(ask_island(self._client, operation), self._loop)
        view = None
        with suppress(PaxosError):  # the actors were retired, or the island was shut down
            view = AttemptView.parse(claiming.result())
        return is_claimed_by(self._claimant, view)

    def _load(self, owns_process: bool) -> Runner | Entry:
        """Load the code, then load the step's call into the attempt.

        Returns the code's runner, or the attempt's outcome if loading fails.
        """
        turn_imports.failure = ""
        job = self._job
        step = self._attempt.step
        try:
            if owns_process and (source := source_of(job.deployment)):
                install(self._client, job.group, source)
            is_guarded = job.deployment.get("guards_imports")
            # The run is pinned, so this node must have its files. Check them before loading the
            # code as well, because loading with different files could fail with a misleading error.
            if is_guarded:
                recorded = ImportGuard(job.deployment, recorded_code(job.deployment))
                check_guard(recorded, reads_files=True)
            runner = self._load_code()
            if is_guarded and (guard := runner.code.import_guard()):
                check_guard(guard, reads_files=True)
                step.variables.run(import_guard.set, guard)
            step.call, step.target, step.options = runner.code.load_value(
                job.call, runner.code.generation
            )
            step.variables.run(continue_trace, job.deployment.get("trace_header", ""))
            if owns_process:
                runner.code.lend_names()
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            return _entry_for_unloaded(step, error)
        return runner

    def _load_code(self) -> Runner:
        """Return a runner that serves only as the context's `ActorGroup` and runs no turns.

        A test island wraps this method to apply its patches.
        """
        job = self._job
        return Runner(
            self._client,
            job.group,
            job.deployment,
            full=self._full,
            on_failed_migration=_refuse,
            read_items=_refuse,
        )

    def _call(self, runner: Runner) -> Entry | None:
        """Call the step function and return the result of `StepRunner.run`."""
        self._steps = StepRunner(self._client, runner, self._report, has_own_thread=False)
        self._attempt.watch = CopyWatch(self._attempt, runner.code.cls)
        # The first report tells the store that an attempt under a limit has started, so send one
        # soon even if the function has nothing to report.
        if self._attempt.step.options.limit:
            report = partial(self._report, self._attempt, Entry(STARTED))
            self._loop.call_soon_threadsafe(self._loop.call_later, START_S, report)
        return self._steps.run(self._attempt)

    # -- callable from any thread ---------------------------------------------------------------

    def _full(self) -> dict[str, int]:
        """Stand in for `Host.full`. A step's context only asks if the whole island is full."""
        return {OVER_QUOTA: 1} if self._reports.is_island_full else {}

    def _interrupt(self, attempt: Attempt) -> None:
        if not attempt.is_abandoned:  # it was just stopped, and may be killed before it reports
            self._warn_of_abandoning()
        if self._steps is not None:
            self._steps.tasks.interrupt(attempt)

    def _warn_of_abandoning(self) -> None:
        if (context := self._attempt.context) is not None:
            warn_of_abandoning(self._attempt, context._group.warn)  # noqa: SLF001 - internal API

    def _report(self, attempt: Attempt, entry: Entry) -> None:
        """Queue output, a checkpoint or the outcome for `_send_reports`."""
        is_outcome = entry.kind not in (*PROGRESS, STARTED)
        if is_outcome and attempt.watch is not None:
            entry = attempt.watch.checked(attempt, entry)
        if is_outcome:  # the host kills the process once it sees the outcome
            flush_spans()
            if entry.kind != RESULT:
                self._warn_of_abandoning()
        if entry.kind in (ERROR, FAILED_ATTEMPT) and (stop := stop_of(self._client)):
            holding = self._hold_failure(stop, entry)
            self._loop.call_soon_threadsafe(spawn, holding, context=Context())
            return
        self._reports.entries.append(entry)
        self._loop.call_soon_threadsafe(self._has_news.set)

    def _on_callee(self, callee: Callee) -> None:
        """Report that the function waits for a run or call, which an undo must also wait for."""
        is_new = callee not in self._reports.noted_callees
        if is_new and self._reports.notes_callees():
            self._loop.call_soon_threadsafe(self._has_news.set)

    # -- in the client's event loop -------------------------------------------------------------

    async def _hold_failure(self, stop: ProgramStop[Any], entry: Entry) -> None:
        """Report a failure on an embedded island, but not while its program is stopping."""
        actor = ActorName(self._job.group, self._job.name.key)
        failed_at = real_time.monotonic()

        def must_hold() -> bool:
            return stop.holds_failures and not (self._attempt.is_over or self._client.closed)

        if entry.kind == ERROR and not must_hold():
            await asyncio.sleep(NOTICE_DELAY_S)
        if must_hold():
            stop.log_held(describe(self._job.group, self._attempt), entry.error)
            stop.held_detached.add(self._job.name)
            while must_hold():
                hold_s = stop.awaited_by_program().get(actor)
                if hold_s is not None:
                    if awaited := stop.awaited_entry(entry, self._began, failed_at, hold_s):
                        entry = awaited
                        break
                await asyncio.sleep(self._poll_s)  # a signal handler sets the flag
            stop.held_detached.discard(self._job.name)
        self._reports.entries.append(entry)
        self._has_news.set()

    async def _send_reports(self) -> None:
        """Send reports and poll the store until the process must exit, then stop it."""
        reports = self._reports
        waits = spawn(report_waits(self._client, self._job.group, self._attempt))
        try:
            while not reports.must_end:
                self._has_news.clear()
                has_report = reports.entries or reports.must_confirm_erasure
                if not (has_report or reports.has_new_callees()):
                    with suppress(TimeoutError):
                        await within(self._has_news.wait(), self._poll_s)
                answer = await ask_island(self._client, reports.next())
                reports.answer(answer, self._client.link.hosts.now_ms())
        finally:
            waits.cancel()
            await self._end_process()

    async def _end_process(self) -> None:
        # An attempt that leaves a drained node exits as if it had crashed. If the function saw a
        # cancellation instead, it might delete what it saved for the next attempt.
        is_crash = self._reports.is_moving
        if not is_crash:
            self._abandon()
        await in_thread(flush_spans)
        await in_thread(self._end, is_crash)
        # Reached only if the "process" is a thread.
        if is_crash:
            self._abandon()
        if self._steps is not None:
            self._steps.tasks.close()
        self._has_ended.set()

    def _abandon(self) -> None:
        attempt = self._attempt
        attempt.is_over = attempt.is_abandoned = True
        self._interrupt(attempt)


def _attempt_for(job: StepJob) -> Attempt:
    """Create a job's attempt. `AttemptProcess._load` adds the call, target and options."""
    name = job.name
    variables = Context()
    variables.run(current_context.set, _RunContextStub(job.run_call_id, name.id))
    no_future: Any = None  # no workflow waits for the step in this process
    target = Target(name_in(job.step))
    step = Step(job.step, _refuse, target, StepOptions(), variables, no_future, **job.fields)
    step.tenant = job.deployment.get("tenant", "")
    step.called_ms = job.deployment.get("called_ms", 0)
    step.refusals = job.deployment.get("refusals", frozenset())
    return Attempt(step, name.number, _ActorStub(name.key), name.id, is_detached=True)


def _entry_for_unloaded(step: Step, error: BaseException) -> Entry:
    """Return the outcome of an attempt whose code or call cannot be loaded.

    If the node may be at fault, the step restarts without using up an attempt. Otherwise it fails
    permanently.
    """
    restart = Entry(FAILED_ATTEMPT, step.key, is_restart=True)
    if isinstance(error, Misfit):  # raised by a pinned run's import guard
        return restart._replace(error=str(error), error_type=OTHER_FILES)
    failed_import = str(error) if isinstance(error, ImportFailed) else turn_imports.failure
    if failed_import:
        return restart._replace(error=failed_import, is_lost=True, error_type=NO_IMPORT)
    why = f"the process of the step {step.target.name} cannot load it: {format_error(error)}"
    return error_entry(step, InvalidArguments(why), is_final=True)


def _refuse(*_: object) -> NoReturn:
    """Raise `NoContext` in place of a function that only a host provides."""
    raise NoContext("the process of a detached step has no actor")
