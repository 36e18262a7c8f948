"""Runs the two sides of detached steps: `AttemptWatch` in a host, and the function in a process."""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.tracing import continue_trace, to_header
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.code.import_guard import ImportGuard, import_guard
from paxos_ray.durable.code.installed_code import recorded_code
from paxos_ray.durable.data.deployment_fields import source_of
from paxos_ray.durable.host.permits import START_S
from paxos_ray.durable.runtime.attempt_reports import AttemptReports, claim, is_claimed_by
from paxos_ray.durable.runtime.attempt_watch import AttemptWatch, name_of
from paxos_ray.durable.runtime.callee_waits import await_callees, read_detached_callees
from paxos_ray.durable.runtime.import_waits import FIRST_DELAY_S
from paxos_ray.durable.runtime.loaded_run import check_guard
from paxos_ray.durable.runtime.log_records import add_attributes
from paxos_ray.durable.runtime.process_waits import report_waits
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.spans import flush_spans
from paxos_ray.durable.runtime.step_processes import StepJob, StepProcesses
from paxos_ray.durable.runtime.step_runner import StepRunner
from paxos_ray.durable.source.loading import ImportFailed, install
from paxos_ray.durable.workflows.execution import Misfit
from paxos_ray.durable.workflows.journal import FAILED_ATTEMPT, PROGRESS, STARTED, Entry, name_in
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.steps import Attempt, Step, StepOptions, Target, error_entry
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord, AttemptView, Callee
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidArguments, NoContext, format_error
from paxos_ray.machines.pickling.applications import turn_imports
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.retry import Backoff, spawn
from paxos_ray.wire.errors import PaxosError

_STEP_FIELDS: Final = "is_new", "is_cleanup", "failures", "restarts", "redone", "seed", "holds"
_RETRY_DELAY_S: Final = 1.0
_MAX_IMPORT_DELAY_S: Final = 300.0  # each attempt takes a process, and entries of the journal

_OTHER_FILES: Final = "paxos_ray.other_files"
"""The `error_type` of an attempt that has not begun, since its node lacks the pinned code."""

_NO_IMPORT: Final = "paxos_ray.no_import"
"""The `error_type` of an attempt that has not begun, since its application cannot be imported."""


class DetachedSteps:
    """The attempts that a host follows. `observe`, `report` and `add` are as those of
    `StepQueue`, and `note` as its `note_process`."""

    def __init__(
        self,
        client: Client,
        runner: Runner,
        processes: StepProcesses,
        observe: Callable[[Attempt, int, float], None],
        report: Callable[[Attempt, Entry], None],
        add: Callable[[Attempt], None],
        note: Callable[[Attempt, Process], None],
    ) -> None:
        self._client = client
        self._runner = runner
        self._processes = processes
        self._observe = observe
        self._report = report
        self._add = add
        self._note = note

    def follow(self, attempt: Attempt) -> None:
        """Begin to follow an attempt; or if it is not detached, the processes of the earlier ones.
        For any thread."""
        shared_loop().call_soon_threadsafe(lambda: spawn(self._follow(attempt)), context=Context())

    async def _follow(self, attempt: Attempt) -> None:
        ask = partial(ask_island, self._client)
        job = partial(in_thread, self._job_for, attempt)
        observe = partial(self._on_record, attempt)
        on_claim = partial(self._on_claim, attempt)
        while not (attempt.is_left or self._client.closed):
            watch = AttemptWatch(
                self._runner.name, attempt, ask, self._processes, job, observe, on_claim
            )
            try:
                if attempt.is_detached and attempt.detached_callees:
                    await watch.await_processes()
                    attempt.reads_callees = True
                if attempt.reads_callees:
                    await read_detached_callees(self._client, self._runner.name, attempt)
                await await_callees(self._client, attempt)
                if not attempt.is_detached:
                    if not attempt.reads_callees:
                        await watch.await_processes()
                    self._add(attempt)
                    return
                entry = await watch.outcome()
            except Exception as error:  # noqa: BLE001 - Ray is away, or the actors were retired
                if attempt.actor.slot.forgotten:
                    return
                if not isinstance(error, PaxosError):
                    self._runner.warn(
                        f"a host cannot follow a detached step: {format_error(error)}"
                    )
                await asyncio.sleep(_RETRY_DELAY_S)
                continue
            if entry is not None:
                # After a retry of the run, the attempt is adopted, and makes way for the next.
                is_refused = entry.error_type == _OTHER_FILES and not attempt.is_adopted
                if is_refused and (guard := attempt.step.variables.get(import_guard)):
                    guard.refusal = entry.error
                if entry.error_type == _NO_IMPORT:
                    delay_s = Backoff(FIRST_DELAY_S, _MAX_IMPORT_DELAY_S).delay_s(
                        attempt.number - 1
                    )
                    attempt.pause_ms = int(1000 * delay_s)
                    self._runner.alarm_soon(f"a detached step has had to wait: {entry.error}")
                self._report(attempt, entry)
            return

    def _on_record(self, attempt: Attempt, record: AttemptRecord) -> None:
        self._observe(attempt, record.reports, (self._runner.now_ms() - record.since_ms) / 1000)

    def _on_claim(self, attempt: Attempt, record: AttemptRecord) -> None:
        self._note(attempt, Process.of_claim(record))

    def _job_for(self, attempt: Attempt) -> StepJob:
        step = attempt.step
        options = step.options._replace(ray_options=None)
        run = step.variables[current_context]
        runner: Runner = run._group  # noqa: SLF001 - not for users
        try:
            call = runner.code.pack_value((step.call, step.target, options), is_result=False)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            raise InvalidArguments(
                f"the step {attempt.method} is detached, but its function or its arguments cannot "
                f"be pickled: {format_error(error)}. Create connections and locks in the function"
            ) from None
        fields = {name: getattr(step, name) for name in _STEP_FIELDS}
        name = name_of(attempt)
        deployment = runner.deployment
        if step.variables.get(import_guard):
            deployment = {**deployment, "guards_imports": True}
        if step.tenant:
            deployment = {**deployment, "tenant": step.tenant}
        if attempt.span is not None:
            deployment = {**deployment, "trace_header": to_header(attempt.span.parent)}
        return StepJob(runner.name, deployment, name, step.key, call, run.call_id, fields)


class _Run(NamedTuple):
    """In place of the context of the step's run, and of the host's record of its actor."""

    call_id: str
    run_id: str
    key: str


class AttemptProcess:
    """The work of a `process` for its `job`. It calls `end`, in any thread, when nothing is left
    to do, or when its function must not go on. It tells `end` whether to act as a crash, which the
    function cannot notice. It asks for news every `poll_s` seconds."""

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
        self._loop = shared_loop()
        self._has_entries = asyncio.Event()
        self._has_ended = threading.Event()
        self._claimant = process.claimant(secrets.token_hex(8))
        self._steps: StepRunner | None = None
        self._attempt = _attempt_for(job)
        self._reports = AttemptReports(job.group, self._attempt, self._claimant, self._interrupt)
        self._attempt.on_callee = self._on_callee
        client.is_in_host = True

    def run(self, owns_process: bool = False) -> None:
        """Claim the attempt, and call its function in this thread. Returns after `end`. On a test
        island, the attempt does not own its process."""
        # The time limits of a step begin with the claim, and an import can take long.
        loaded = self._load(owns_process) if source_of(self._job.deployment) else None
        place = self._process.address, self._process.pid
        operation = claim(self._job.group, self._job.name, self._claimant, *place)
        claiming = asyncio.run_coroutine_threadsafe(ask_island(self._client, operation), self._loop)
        view = None
        with suppress(PaxosError):  # the actors were retired, or the island was shut down
            view = AttemptView.parse(claiming.result())
        if not is_claimed_by(self._claimant, view):
            self._end(False)
            return
        asyncio.run_coroutine_threadsafe(self._send_reports(), self._loop)
        loaded = loaded or self._load(owns_process)
        entry = loaded if isinstance(loaded, Entry) else self._call(loaded)
        if entry is not None:
            self._report(self._attempt, entry)
        elif self._steps is not None:
            self._steps.serve(self._attempt)  # only the main thread can install signal handlers
        self._has_ended.wait()

    def drain(self, deadline_ms: float, has_room_elsewhere: bool) -> None:
        """See `AttemptReports.drain`."""
        self._reports.drain(deadline_ms, has_room_elsewhere)

    def _load(self, owns_process: bool) -> Runner | Entry:
        """Load the code and the step's call. Returns the attempt's outcome if that fails."""
        turn_imports.failure = ""
        job = self._job
        step = self._attempt.step
        try:
            if owns_process and (source := source_of(job.deployment)):
                install(self._client, job.group, source)
            is_guarded = job.deployment.get("guards_imports")
            if is_guarded:  # other files may not even have the class
                check_guard(ImportGuard(job.deployment, recorded_code(job.deployment)), True)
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
        except Misfit as misfit:
            return Entry(
                FAILED_ATTEMPT,
                step.key,
                error=str(misfit),
                is_restart=True,
                error_type=_OTHER_FILES,
            )
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            if why := str(error) if isinstance(error, ImportFailed) else turn_imports.failure:
                lost = Entry(FAILED_ATTEMPT, step.key, error=why, is_restart=True, is_lost=True)
                return lost._replace(error_type=_NO_IMPORT)
            why = (
                f"the process of the step {step.target.name} cannot load it: {format_error(error)}"
            )
            return error_entry(step, InvalidArguments(why), is_final=True)
        return runner

    def _call(self, runner: Runner) -> Entry | None:
        step = self._attempt.step
        self._steps = StepRunner(self._client, runner, self._report, has_own_thread=False)
        if step.options.limit:
            report = partial(self._report, self._attempt, Entry(STARTED))
            self._loop.call_soon_threadsafe(self._loop.call_later, START_S, report)
        return self._steps.run(self._attempt)

    def _load_code(self) -> Runner:
        job = self._job
        return Runner(self._client, job.group, job.deployment, self._full, _refuse, _refuse)

    def _full(self) -> dict[str, int]:
        return {OVER_QUOTA: 1} if self._reports.is_island_full else {}

    def _interrupt(self, attempt: Attempt) -> None:
        if self._steps is not None:
            self._steps.interrupt(attempt)

    def _report(self, attempt: Attempt, entry: Entry) -> None:
        if entry.kind not in (*PROGRESS, STARTED):  # a host that sees the outcome kills the process
            flush_spans()
        self._reports.entries.append(entry)
        self._loop.call_soon_threadsafe(self._has_entries.set)

    def _on_callee(self, callee: Callee) -> None:
        if callee not in self._reports.noted_callees and self._reports.notes_callees(
            self._client.level
        ):
            self._loop.call_soon_threadsafe(self._has_entries.set)

    async def _send_reports(self) -> None:
        reports = self._reports
        waits = spawn(report_waits(self._client, self._job.group, self._attempt))
        try:
            while not reports.must_end:
                self._has_entries.clear()
                if not (reports.entries or reports.has_new_callees(self._client.level)):
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self._has_entries.wait(), self._poll_s)
                answer = await ask_island(self._client, reports.next(self._client.level))
                reports.answer(answer, self._client.link.hosts.now_ms())
        finally:
            waits.cancel()
            # A function that took its move for a cancellation might delete what it has saved.
            if not reports.is_moving:
                self._abandon()
            await in_thread(flush_spans)
            await in_thread(self._end, reports.is_moving)
            if reports.is_moving:  # on a test island, its thread is still there
                self._abandon()
            if self._steps is not None:
                self._steps.close()
            self._has_ended.set()

    def _abandon(self) -> None:
        attempt = self._attempt
        attempt.is_over = attempt.is_abandoned = True
        self._interrupt(attempt)


def _attempt_for(job: StepJob) -> Attempt:
    """The attempt of a job, as yet without its call."""
    name = job.name
    run = _Run(job.run_call_id, name.id, name.key)
    variables = Context()
    variables.run(current_context.set, run)
    no_future: Any = None
    target = Target(name_in(job.step))
    step = Step(job.step, _refuse, target, StepOptions(), variables, no_future, **job.fields)
    step.tenant = job.deployment.get("tenant", "")
    return Attempt(step, name.number, run, name.id, is_detached=True)


def _refuse(*_: object) -> NoReturn:
    raise NoContext("the process of a detached step has no actor")
