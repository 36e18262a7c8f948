"""Simulated hosts and callers with workflows.

A `WorkflowHost` wraps the real `Host` and stands in for its threads. It runs each activation with
the real `Activations`, and simulates each step attempt. Neither takes real time: the host receives
the outcome after a delay on the virtual clock, so faults can occur in between. `workflow_runners`
stands in for user code.

The `Code` of the host's version selects one of two kinds of attempts. A *short* attempt is a few
events on the clock. A *long* attempt is a coroutine that saves step checkpoints and may be
detached. See `long_steps`.

The island's `ledger` uses the seed to decide whether each rare event `happens`. It also records
what steps and activations do, and checks the store against that record. Each random draw shifts all
later ones, so reordering the draws here changes every seed's schedule.
"""

import pickle
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, Keyed, Origin
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, RunUpdate, TurnKind
from paxos_ray.durable.runtime.detached.attempt_watch import AttemptWatch, name_of
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.workflows.journal import OUTPUT, RESULT, RETRY, Entry, Misfit
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.rows import unchecked
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, FAILED, PAUSED
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord
from paxos_ray.machines.errors import UnknownObject
from tests.simulator.workloads.actor_ledger import GROUP, RECEIPTS, WALL_OFFSET_MS
from tests.simulator.workloads.actor_processes import KEY_TTL_MS, CallerProcess, HostProcess
from tests.simulator.workloads.coroutines import ask, drive
from tests.simulator.workloads.long_steps import LongStep
from tests.simulator.workloads.step_processes import RayClient, SimulatedRay, job_for
from tests.simulator.workloads.workflow_ledger import (
    HANDLER,
    PATH,
    PINNED,
    WORKFLOW,
    RunHistory,
    StepResult,
    WorkflowIsland,
)
from tests.simulator.workloads.workflow_methods import (
    MISFIT,
    STEP_ERRORS,
    Code,
    SimulatedActor,
    Work,
)
from tests.simulator.workloads.workflow_runners import SimulatedActivations, SimulatedRunner
from tests.simulator.world.monitor import Violation

WAYS: Final = "start", "start with a used id", "send", "call", "call with a key"
"""How a program can start a run."""


class WorkflowHost(HostProcess):
    """A host that runs workflows at the given version.

    `code_of` returns the code for any version, since a pinned run may need an earlier one. Detached
    steps run on `ray`, the simulated cluster.
    """

    island: WorkflowIsland
    hosted = HostedCode(queries=HostProcess.hosted.queries, workflows={WORKFLOW})

    def __init__(
        self,
        island: WorkflowIsland,
        id: str,
        version: int,
        settings: HostSettings,
        batch_bytes: int,
        code_of: Callable[[int], Code],
        ray: SimulatedRay,
    ) -> None:
        # The base class passes `hosted` to its `Host`, so set the callbacks first.
        self.hosted = self.hosted._replace(
            interrupt_step=self._on_stop,
            await_processes=lambda attempt: drive(self._queue_after_processes(attempt)),
        )
        super().__init__(island, id, version, settings, batch_bytes)
        offset_ms = WALL_OFFSET_MS + island.random.choice((0, 0, -100, 100))  # some clocks are off
        # The instances that the current activation replayed, one per code version that it tried.
        self._replayed: list[SimulatedActor] = []

        def runner_of(version: int) -> SimulatedRunner:
            return SimulatedRunner(island, version, code_of, self._replayed.append, offset_ms)

        def earlier_runner(version: int) -> SimulatedRunner:
            island.ledger.counts["earlier code is loaded"] += 1
            with suppress(UnknownObject):  # happens only if the host has lost the run's slot
                island.ask(Store.deployment_of, version)
                return runner_of(version)
            raise Misfit(f"version {version} is gone")

        runner = runner_of(version)
        self._now_ms = runner.now_ms
        self._code_of = code_of
        self._has_long_steps = bool(code_of(version).long_steps)
        self._processes = RayClient(ray, self)
        self._steps = self.host.turns.runs.steps
        self._activations = SimulatedActivations(
            island, runner, earlier_runner, settings.cache_bytes
        )

    @property
    def has_runs(self) -> bool:
        """Whether the host holds any run state, which is a leak once all runs have ended."""
        slots = self.host.slots.values()
        actors = (actor for slot in slots for actor in slot.actors.values())
        steps = self._steps
        has_attempts = bool(steps.running or steps.postponed or steps.stopped.deadlines)
        has_slot_attempts = any(slot.steps for slot in slots)
        has_uncommitted_rows = any(batch.runs for slot in slots for batch in slot.batches)
        has_loaded_runs = any(each.run or each.run_mail or each.instance for each in actors)
        return has_attempts or has_slot_attempts or has_uncommitted_rows or has_loaded_runs

    def unwind(self) -> None:
        """Close the coroutines of all loaded runs at the end of the simulation."""
        for loaded in self._activations.loaded:
            loaded.instance.object.is_dropped = True
            loaded.execution.unwind()

    def flush(self) -> None:
        """Flush the host and start any steps that are ready."""
        super().flush()
        self._steps.now = self.host.turns.now
        while self.alive and (attempt := self._steps.next()) is not None:
            self._begin(attempt)

    # -- activations and failure handlers -------------------------------------------------------

    def _run(self, turn: Turn) -> None:
        # The turn that starts a run has a different kind, but also ends in an activation.
        is_for_run = turn.kind is TurnKind.ACTIVATION or turn.method == WORKFLOW
        if turn.method == HANDLER:
            self._handle_failure(turn)
        elif not is_for_run:
            super()._run(turn)
        elif self.island.ledger.happens("slow activation"):
            self.after(self.island.delay(), self._activate, turn)
        else:  # deferred, so that one activation handles all steps that finish at this instant
            self.after(0, self._activate, turn)

    def _handle_failure(self, turn: Turn) -> None:
        """Run a handler, which may retry the failed runs of its actor."""
        island = self.island
        island.ledger.counts["failure is handled"] += 1
        retries = []
        for run in island.runs() if island.ledger.happens("handler retries") else ():
            if run.key == turn.actor.key and run.state == FAILED:
                retry = change_of(
                    GROUP,
                    Store.retry_run,
                    run.key,
                    run.id,
                    options=pickle.dumps(((), {}), 5),
                    keeps_version=True,
                    is_committed=True,
                )
                retries.append(Outgoing(retry, delay_ms=0, size=0))
        outcome = Outcome(NO_RESULT, messages=retries)
        self.after(island.random.choice((0, 20, 200)), self.host.turns.finish, turn, outcome)

    def _activate(self, turn: Turn) -> None:
        """Advance a workflow, check what it did, and pass the outcome to the host."""
        self._replayed.clear()
        island = self.island
        if turn.run is not None and turn.run.early is not None:
            island.ledger.on_early(turn.actor.key)
        outcome = self._activations.run(turn)
        if (update := outcome.run) is not None:
            entries = [Entry.unpack(each).kind for each in update.entries]
            island.note(self.name, "activates", turn.run_id, entries, update.state, update.note)
            self._check_update(turn, update)
            if update.state == PAUSED:
                island.ledger.misfits.add(update.note)
            elif update.state == FAILED:
                # Traceback sizes differ between installations, and sizes determine what goes into a
                # commit. With the real error, a seed would not be reproducible elsewhere.
                outcome = outcome._replace(run=update._replace(note="an error", reply=b""))
            elif update.state == COMPLETED and outcome.state:
                # The ledger expects one receipt for each state that was committed, as from a call.
                increment = RECEIPTS, "increment", (int(outcome.state),)
                receipt = Outgoing(increment, delay_ms=0, size=0)
                outcome = outcome._replace(messages=[*outcome.messages, receipt])
        if island.ledger.happens("slow activation"):
            self.after(island.random.choice((2, 20, 300)), self.host.turns.finish, turn, outcome)
        else:
            self.host.turns.finish(turn, outcome)

    def _check_update(self, turn: Turn, update: RunUpdate) -> None:
        """Raise `Violation` if a run pauses or changes version without a reason.

        An update with `is_put_off` set unloads the run, so the turn's instance says nothing about
        it. In that case, or if the run was not loaded, a pause requires that the last replay's code
        was incompatible.
        """
        if turn.kind is TurnKind.ACTIVATION and turn.instance and not update.is_put_off:
            _check_activation(turn.instance.loaded, update.state, update.note)
        elif update.state == PAUSED and self._replayed and self._replayed[-1].fits:
            raise Violation(PATH, f"a trial pauses a run, though it fits: {update.note}")
        new_version = 0 if update.version is None else update.version.version
        if new_version and update.is_put_off:  # its actor is migrated before the next replay
            self._check_migration(turn, new_version)

    def _check_migration(self, turn: Turn, version: int) -> None:
        """Check a run that moves to `version` irreversibly, because its actor is migrated.

        Raises `Violation` if the journal has a result for a step that this code would never
        request.
        """
        assert turn.journal is not None
        earlier = self._code_of(turn.journal.version.version or version)
        entries = map(Entry.unpack, turn.journal.rows)
        # Code of another shape still requests a step whose result came late, so such a result is
        # compatible.
        kinds = {entry.kind for entry in entries if entry.kind != RESULT or not entry.number}
        if earlier.shape != self._code_of(version).shape and RESULT in kinds and RETRY not in kinds:
            raise Violation(PINNED, f"{turn.run_id} is migrated for code that does not fit it")

    # -- attempts at steps ----------------------------------------------------------------------

    def _begin(self, attempt: Attempt) -> None:
        """Start a step attempt. As with a real thread, cancellation cannot stop it."""
        ledger, step = self.island.ledger, attempt.step
        work: Work = step.call()
        self.island.note(self.name, "begins", work, step.key)
        history = ledger.histories[work.job_id]
        if attempt.is_adopted:  # an earlier host started it, and its process is still running
            ledger.counts["adopted attempt"] += 1
            history.running[attempt] = None
        else:
            history.begin(attempt, may_repeat=not ledger.is_planned)
        if work.name == MISFIT:
            raise Violation(PATH, f"a replay that does not fit begins {step.key}")
        if self._has_long_steps:
            drive(self._run_long(attempt, history))
        else:
            self._begin_short(attempt, work)

    async def _run_long(self, attempt: Attempt, history: RunHistory) -> None:
        """Simulate an attempt that saves checkpoints, in this host or detached.

        A detached attempt has no outcome here if the host stops watching it.
        """
        island = self.island
        if island.ledger.happens("step is restarted"):
            self.after(island.random.randrange(150), self._restart, attempt)
        if island.ledger.happens("host dies during a step"):
            self.after(
                island.random.randrange(100), island.random.choice((self.kill, self.give_up))
            )
        entry: Entry | None
        if attempt.is_detached:
            self._steps.finish(attempt, None)  # this only frees its thread: the outcome comes below
            entry = await self._watch(attempt).outcome()
        else:
            self._processes.ray.check_alone(name_of(attempt))
            entry = await LongStep(
                island, self, attempt, partial(self._steps.report, attempt)
            ).run()
        if entry is None:
            del history.running[attempt]
        else:
            history.end(attempt, island.ledger.is_planned)
            self._steps.finish(attempt, entry)

    def _on_stop(self, attempt: Attempt) -> None:
        """Called when the host no longer wants an attempt.

        The host may die before the attempt's process exits, leaving that process to the next host.
        """
        if attempt.is_detached and self.island.ledger.happens("host dies after a stop"):
            self.after(self.island.delay(), self.kill)

    async def _queue_after_processes(self, attempt: Attempt) -> None:
        """Queue a step that is no longer detached, once its earlier processes are gone."""
        self.island.ledger.counts["step returns to its host"] += 1
        await self._watch(attempt).await_processes()
        self._steps.add([attempt])

    def _watch(self, attempt: Attempt) -> AttemptWatch:
        """Create the real watcher that starts and monitors a detached attempt's process."""
        job = partial(job_for, attempt)
        observe = partial(self._observe, attempt)
        return AttemptWatch(GROUP, attempt, partial(ask, self), self._processes, job, observe)

    def _observe(self, attempt: Attempt, record: AttemptRecord) -> None:
        self._steps.observe(attempt, record.reports, (self._now_ms() - record.since_ms) / 1000)

    def _restart(self, attempt: Attempt) -> None:
        """Do what the host does for `Run.restart_step`."""
        if not attempt.is_over:
            self._steps.restart(attempt.actor.run, attempt.step.key)

    def _begin_short(self, attempt: Attempt, work: Work) -> None:
        """Simulate an attempt that pays, may emit output, and then returns or fails.

        The payment is a call with an idempotency key, and must count once across all attempts.
        """
        ledger, random, step = self.island.ledger, self.island.random, attempt.step
        ledger.limits.begin(attempt, self)
        self.island.pay(attempt, work.job_id)
        if ledger.happens("step kills its host"):
            self.kill()
        time_ms = random.choice((0, 5, 40, 150))
        if ledger.happens("slow step"):
            time_ms += 400
        tokens = tuple(
            random.getrandbits(30) for _ in range(2 if ledger.happens("step emits") else 0)
        )
        for index, token in enumerate(tokens):
            output = Entry(OUTPUT, payload=b"%d" % token)
            self.after(index * time_ms, self._steps.report, attempt, output)
        if work.may_fail and ledger.happens("step fails"):
            entry = error_entry(step, ConnectionError(work.name))
        else:
            entry = Entry(RESULT, step.key, pickle.dumps(tuple(StepResult(work.name, tokens)), 5))
        self.after(time_ms, self._end_short, attempt, work, entry)

    def _end_short(self, attempt: Attempt, work: Work, entry: Entry) -> None:
        ledger = self.island.ledger
        if attempt.is_over:
            # The attempt was abandoned, and its run may be gone. Even this late, its call must
            # count only once.
            self.island.pay(attempt, work.job_id)
        ledger.limits.end(attempt)
        attempt.has_noticed = attempt.is_over and ledger.happens("step notices")
        ledger.histories[work.job_id].end(attempt, ledger.is_planned)
        self._steps.finish(attempt, entry)


def _check_activation(loaded: LoadedRun, state: str, note: str) -> None:
    """Check that a run with compatible code never pauses, and fails only on step errors."""
    actor, main = loaded.instance.object, loaded.execution.main
    if actor.violation is not None:
        raise actor.violation
    error = main.exception() if main and main.done() and not main.cancelled() else None
    if isinstance(error, ExceptionGroup):  # from a task group with one step
        (error,) = error.exceptions
    if actor.fits and (state == PAUSED or (state == FAILED and not isinstance(error, STEP_ERRORS))):
        raise Violation(PATH, f"a run is {state}, though its code fits: {note}")


class WorkflowCaller(CallerProcess):
    """A program that also starts runs."""

    island: WorkflowIsland

    def start(self, way: str, key: str, attributes: tuple[Any, ...] = ()) -> None:
        """Start a run on the actor `key` in one of the `WAYS`.

        `attributes` is the plain form of `GivenAttributes`. Only the two ways that specify a run ID
        can pass it.
        """
        ledger = self.island.ledger
        job = ledger.job(WORKFLOW, key, self.name)
        job.size = len(job.payload)
        # By default, the call goes to a host. If `operation` is set, it goes to the log instead.
        call = Call(key, WORKFLOW, job.payload, Response[Any]())
        match way:
            case "start" | "start with a used id":
                id = f"run {job.id}" if way == "start" else "used"
                call.operation = change_of(
                    GROUP,
                    Store.start_run,
                    key,
                    id,
                    WORKFLOW,
                    job.payload,
                    digest=b"",
                    is_committed=False,
                    attributes=unchecked(attributes) if attributes else None,
                )
            case "send":
                call.operation = job.operation(Store.post, 0)
                ledger.posted.append(job)
            case "call with a key":
                call.keyed = Keyed(f"run of {key}", KEY_TTL_MS, b"same")
            case "call" if ledger.happens("nested call"):
                call.origin = Origin(GROUP, key, self.name)
        ledger.counts[f"run by {way}"] += 1
        self._submit(job, call)
