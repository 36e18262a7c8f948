"""The host's side of detached steps: monitors attempts that run in other processes.

For each detached attempt, a task in the host's event loop runs an `AttemptWatch`. The watch starts
the process if it does not exist, and polls the attempt's record in the store until there is an
outcome. The `detached` module is the process's side. This module connects the watch to a real host
and forwards what it finds.

Some attempts that run in the host also pass through here, because they must not start while earlier
work is still running elsewhere. That work is an earlier attempt's process or, for an undo, the
*callees* of stopped attempts: the runs and calls that they were waiting for (rule "undo waits").
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Final

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.client.tracing import to_header
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.code.import_guard import import_guard
from paxos_ray.durable.runtime.detached.attempt_watch import AttemptWatch, name_of
from paxos_ray.durable.runtime.import_waits import FIRST_DELAY_S
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.shared_host import SharedHost
from paxos_ray.durable.runtime.step_processes import NO_IMPORT, OTHER_FILES, StepJob, StepProcesses
from paxos_ray.durable.runtime.steps.busy_callees import await_watched
from paxos_ray.durable.runtime.steps.callee_waits import (
    await_callees,
    read_detached_callees,
    recheck_overdue,
)
from paxos_ray.durable.workflows.diagnostics.other_islands import warn_of_overtaking
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.retry import Backoff, spawn
from paxos_ray.wire.errors import PaxosError

_STEP_FIELDS: Final = "is_new", "is_cleanup", "failures", "restarts", "redone", "seed", "holds"
"""The `Step` fields that are sent to a detached attempt's process.

The process may be running an earlier release, and fails on an unknown field name.
"""

_RETRY_DELAY_S: Final = 1.0
_MAX_IMPORT_DELAY_S: Final = 300.0  # each attempt costs a process and journal entries


class DetachedSteps:
    """Monitors attempts in a host's event loop, and calls `report` there with their outcomes."""

    def __init__(
        self, shared: SharedHost, processes: StepProcesses, report: Callable[[Attempt, Entry], None]
    ) -> None:
        self._shared = shared
        self._client = shared.client
        self._runner = shared.runner
        self._processes = processes
        self._report = report

    def follow(self, attempt: Attempt) -> None:
        """Start monitoring a detached attempt, or the work that a local attempt waits for.

        Thread-safe.
        """
        shared_loop().call_soon_threadsafe(lambda: spawn(self._follow(attempt)), context=Context())

    async def _follow(self, attempt: Attempt) -> None:
        """Run a watch. Its state is all in the store, so a new one replaces it after an error."""
        ask = partial(ask_island, self._client)
        job = partial(in_thread, self._job_for, attempt)
        observe = partial(self._on_record, attempt)
        on_claim = partial(self._on_claim, attempt)
        while not (attempt.is_left or self._client.closed):
            watch = AttemptWatch(
                self._runner.name, attempt, ask, self._processes, job, observe, on_claim
            )
            try:
                await self._await_earlier_work(attempt, watch)
                if not attempt.is_detached:
                    with self._shared.changing() as host:
                        host.turns.runs.steps.add([attempt])  # it may start now
                    return
                entry = await watch.outcome()
            except Exception as error:  # noqa: BLE001 - Ray is down, or the actors were retired
                if attempt.actor.slot.forgotten:
                    return
                if not isinstance(error, PaxosError):
                    self._runner.warn(
                        f"a host cannot follow a detached step: {format_error(error)}"
                    )
                await asyncio.sleep(_RETRY_DELAY_S)
                continue
            if entry is not None:
                self._note_refusal(attempt, entry)
                self._report(attempt, entry)
            return

    async def _await_earlier_work(self, attempt: Attempt, watch: AttemptWatch) -> None:
        """Wait for the callees and processes that must finish before an attempt starts."""
        # A process records its callees in the store, so the list is complete only after it exits.
        if attempt.is_detached and attempt.detached_callees:
            await watch.await_processes()
            attempt.reads_callees = True
        if attempt.reads_callees:
            await read_detached_callees(self._client, self._runner.name, attempt)
        keeps_permit = attempt.is_detached and attempt.step.options.limit
        if not keeps_permit:
            await recheck_overdue(self._client, self._runner, attempt)
        only_waits = attempt.step.options.detached and not attempt.is_detached
        if only_waits or attempt.awaited_callee is not None:
            self._release(attempt)
        await await_callees(self._client, self._runner, attempt, self._advise)
        if attempt.watches and not (keeps_permit and attempt.step.has_watched):
            group = self._runner.name
            await await_watched(self._client, group, attempt, self._advise, self._release)
        # For a detached attempt, `watch.outcome` waits for the earlier processes.
        if not attempt.is_detached and not attempt.reads_callees:
            await watch.await_processes()

    def _note_refusal(self, attempt: Attempt, entry: Entry) -> None:
        """Handle the outcome of a process that could not load the step's code.

        If the node has different files, the import guard pauses the run. If an import failed, the
        next attempt is delayed.
        """
        # An adopted attempt may predate a retry of the run, so give the next attempt a chance.
        if entry.error_type == OTHER_FILES and not attempt.is_adopted:
            if guard := attempt.step.variables.get(import_guard):
                guard.refusal = entry.error
        if entry.error_type == NO_IMPORT:
            delay_s = Backoff(FIRST_DELAY_S, _MAX_IMPORT_DELAY_S).delay_s(attempt.number - 1)
            attempt.pause_ms = int(1000 * delay_s)
            self._runner.alarm_soon(f"a detached step has had to wait: {entry.error}")

    def _on_record(self, attempt: Attempt, record: AttemptRecord) -> None:
        age_s = (self._runner.now_ms() - record.since_ms) / 1000
        with self._shared.lock:
            self._shared.host.turns.runs.steps.observe(attempt, record.reports, age_s)

    def _on_claim(self, attempt: Attempt, record: AttemptRecord) -> None:
        with self._shared.changing() as host:
            host.turns.runs.steps.note_process(attempt, Process.of_claim(record).pack())

    def _release(self, undo: Attempt) -> None:
        """Free the permit of an undo that is about to wait, because its callees may need it."""
        with self._shared.changing() as host:
            host.turns.runs.steps.release_permit(undo)

    def _advise(self, undo: Attempt, advice: str) -> None:
        with self._shared.changing() as host:
            host.turns.runs.advise(undo, advice)

    def _job_for(self, attempt: Attempt) -> StepJob:
        """Return everything the attempt's process needs, or raise `InvalidArguments`."""
        step = attempt.step
        options = step.options._replace(ray_options=None)
        run = step.variables[current_context]
        runner: Runner = run._group  # noqa: SLF001 - the runner for the run's own version
        try:
            # The trial load must look up names in the run's version, which its context selects.
            call = step.variables.copy().run(
                runner.code.pack_value, (step.call, step.target, options), is_result=False
            )
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            raise InvalidArguments(
                f"the step {attempt.method} is detached, but its function or its arguments cannot "
                f"be pickled: {format_error(error)}. Create connections and locks in the function"
            ) from None
        warn_of_overtaking(attempt, runner.warn)
        fields = {name: getattr(step, name) for name in _STEP_FIELDS}
        name = name_of(attempt)
        # A process running the previous release could not load a job with additional fields. It
        # ignores unknown keys in the deployment, so additional data goes there.
        deployment = runner.deployment
        if step.variables.get(import_guard):
            deployment = {**deployment, "guards_imports": True}
        if step.tenant:
            deployment = {**deployment, "tenant": step.tenant}
        if attempt.number > 1:
            deployment = {**deployment, "called_ms": step.called_ms}
        if step.refusals:
            deployment = {**deployment, "refusals": step.refusals}
        if attempt.span is not None:
            deployment = {**deployment, "trace_header": to_header(attempt.span.parent)}
        return StepJob(runner.name, deployment, name, step.key, call, run.call_id, fields)
