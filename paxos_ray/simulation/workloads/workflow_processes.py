"""Simulated hosts and callers with workflows. The shipped `Activations` runs their methods."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.effects import Outgoing
from paxos_ray.durable.data.protocol import NO_RESULT, Keyed, Origin, encode_error
from paxos_ray.durable.host.slots import Actor, HostedCode, Outcome, Turn, TurnKind
from paxos_ray.durable.runtime.activations import Activations
from paxos_ray.durable.runtime.attempt_watch import AttemptWatch, name_of
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.storing import Instance
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.execution import Misfit
from paxos_ray.durable.workflows.journal import OUTPUT, RESULT, RETRY, Entry
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, FAILED, PAUSED
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord
from paxos_ray.machines.actors.starts import Start
from paxos_ray.machines.errors import InvalidArguments, UnknownObject
from paxos_ray.machines.pickling.exceptions import raised_here
from paxos_ray.machines.standard.backlog import MAX_WAITING
from paxos_ray.simulation.workloads.actor_collections import new_collections
from paxos_ray.simulation.workloads.actor_ledger import GROUP, RECEIPTS, WALL_OFFSET_MS, Run
from paxos_ray.simulation.workloads.actor_processes import KEY_TTL_MS, CallerProcess, HostProcess
from paxos_ray.simulation.workloads.coroutines import ask, drive
from paxos_ray.simulation.workloads.long_steps import LongStep
from paxos_ray.simulation.workloads.step_processes import RayClient, SimulatedRay, job_for
from paxos_ray.simulation.workloads.workflow_ledger import (
    HANDLER,
    OLD_STATE,
    PATH,
    PINNED,
    WORKFLOW,
    RunHistory,
    StepResult,
    WorkflowIsland,
)
from paxos_ray.simulation.workloads.workflow_methods import (
    ISLAND,
    MISFIT,
    STEP_ERRORS,
    Code,
    SimulatedActor,
    Work,
)
from paxos_ray.simulation.world.monitor import Violation

WAYS: Final = "start", "start with a used id", "send", "call", "call with a key"
"""How a program can start a run."""


class _Class:
    """The `WorkflowClass` of a `SimulatedActor`. Each argument and signal is a number."""

    name = SimulatedActor.__name__
    fingerprint = ""
    version = ""
    workflows = frozenset([WORKFLOW])
    transients = ()

    def __init__(self, generation: int, is_pinned: bool) -> None:
        self.generation = generation
        self.layouts: Mapping[Any, Any] = {}
        self.pinned = self.workflows if is_pinned else ()
        self.functions: Mapping[str, Callable[..., Any]] = {WORKFLOW: SimulatedActor.work}

    def import_guard(self) -> None:
        return None

    def strictly(self) -> _Class:
        return self

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        return (int(payload),), {}

    def mismatch_in(self, payload: bytes) -> str:
        return ""

    def load_value(self, packed: bytes, version: int) -> Any:
        return pickle.loads(packed)

    def load_error(self, packed: bytes, traceback: str) -> Exception | None:
        return raised_here(packed)


class _States:
    """The `WorkflowStates` of actors whose states are the numbers of runs in the ledger."""

    def __init__(self, island: WorkflowIsland, version: int) -> None:
        self._runs = island.ledger.runs
        self._version = version

    def new_collections(self) -> ActorCollections:
        return new_collections()

    def outcome(
        self,
        turn: Turn,
        instance: Instance,
        context: ActorContext,
        reply: bytes,
        before: list[ItemChanges] | None,
    ) -> Outcome:
        actor: SimulatedActor = instance.object
        if not actor.has_returned:  # the ledger counts a run once, however often it continues
            return Outcome(NO_RESULT)
        number = len(self._runs) + 1
        timers = self._runs[actor.state].timers if actor.state else {}
        self._runs[number] = Run(actor.history.job, actor.state, number, timers)
        return Outcome(NO_RESULT, state=b"%d" % number, version=self._version)


class _Runner:
    """The `WorkflowRunner` of a version in a simulated host. `code_of` returns the code of each
    version, and `on_load` is shown each actor of a run."""

    def __init__(
        self,
        island: WorkflowIsland,
        version: int,
        code_of: Callable[[int], Code],
        on_load: Callable[[SimulatedActor], None],
        offset_ms: int,
    ) -> None:
        self._ledger = island.ledger
        self._log = island
        self._clock = island.clock
        self._code_of = code_of
        self._on_load = on_load
        self.version = version
        self._offset_ms = offset_ms
        self.code = _Class(version, code_of(version).is_pinned)
        self.states = _States(island, version)
        self.name = GROUP
        self.id = GROUP
        self.island: Any = SimpleNamespace(name=ISLAND)  # no simulated method asks it for handles
        self.functions = self.code.functions
        self.max_waiting = MAX_WAITING
        self.application: Any = None

    def full(self) -> Mapping[str, int]:
        return {}

    def level(self) -> int:
        return self._log.replica.level

    def warn(self, text: str) -> None:
        raise AssertionError(f"no simulated method gives a reason to warn: {text}")

    def report_unread(self, key: str, run_id: str, names: list[str]) -> None:
        self._ledger.counts["unread signals logged"] += 1

    def report_mistake(self, key: str, run_id: str, text: str, *values: object) -> None:
        pass

    def now_ms(self) -> int:
        return self._offset_ms + self._clock.now

    def run(self, turn: Turn) -> Outcome:
        """Create or migrate an actor."""
        if turn.kind is not TurnKind.ACTIVATION and self._ledger.happens("constructor raises"):
            self._ledger.note_failure(turn)
            return Outcome(encode_error(InvalidArguments("no actor")), "no actor")
        return Outcome(NO_RESULT, state=turn.actor.state or b"0", version=self.version)

    def needs_migration(self, actor: Actor) -> bool:
        return self._code_of(self.version).migrates and actor.version < self.version

    def load(self, turn: Turn, instance: Instance) -> None:
        assert turn.journal is not None
        code = self._code_of(self.version)
        earlier = self._code_of(turn.journal.version.version or self.version)
        code = code._replace(fits=code.fits and code.shape == earlier.shape)
        instance.object = SimulatedActor(self._ledger, code, int(turn.actor.state or 0))
        if turn.actor.version > self.version:
            instance.object.violation = Violation(OLD_STATE, f"{self.version} loads {turn.actor}")
        self._on_load(instance.object)

    def read_items(self, turn: Turn, request: PageRequest) -> ItemsPage:
        raise AssertionError("no simulated workflow has collections")

    def read_checkpoint(self, turn: Turn, tag: str) -> None:
        """All versions can load all checkpoints."""

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        return pickle.dumps(args[0], 5)

    def pack_result(self, result: int, limit: int) -> bytes:
        return b"%d" % result


class _RunInstance(NamedTuple):
    loaded: LoadedRun


class _Activations(Activations):
    """Keeps all runs that it has `loaded`, so that no garbage collector ends them."""

    def __init__(
        self,
        island: WorkflowIsland,
        runner: WorkflowRunner,
        runner_of: Callable[[int], WorkflowRunner],
        cache_bytes: int,
    ) -> None:
        super().__init__(runner, runner_of, cache_bytes)
        self._random = island.random
        self.loaded: list[LoadedRun] = []

    def _new_seed(self) -> str:
        """A seed states the journal's version, so another version would change every schedule.
        Version 4 only adds checks of users' functions and classes, which no simulated run has."""
        return journal.seed_for(3, self._random.randbytes(16).hex())

    def _instance_of(self, loaded: LoadedRun) -> object:
        self.loaded.append(loaded)
        return _RunInstance(loaded)


class WorkflowHost(HostProcess):
    """A host of this `version`. `code_of` returns the code of each."""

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
        self.hosted = self.hosted._replace(
            interrupt_step=self._on_stop,
            await_processes=lambda attempt: drive(self._admit(attempt)),
        )
        super().__init__(island, id, version, settings, batch_bytes)
        offset_ms = WALL_OFFSET_MS + island.random.choice((0, 0, -100, 100))
        self._replayed: list[SimulatedActor] = []  # in the present activation

        def runner_of(version: int) -> _Runner:
            return _Runner(island, version, code_of, self._replayed.append, offset_ms)

        def earlier_runner(version: int) -> _Runner:
            island.ledger.counts["earlier code is loaded"] += 1
            with suppress(UnknownObject):  # only a host that has lost the run's slot finds none
                island.ask(Store.deployment_of, version)
                return runner_of(version)
            raise Misfit(f"version {version} is gone")

        runner = runner_of(version)
        self._now_ms = runner.now_ms
        self._code_of = code_of
        self._has_long_steps = bool(code_of(version).long_steps)
        self._processes = RayClient(ray, self)
        self.host.store.level = island.replica.level
        self._steps = self.host.turns.runs.steps
        self._activations = _Activations(island, runner, earlier_runner, settings.cache_bytes)

    @property
    def has_runs(self) -> bool:
        """Whether anything of a run is left in it."""
        slots = self.host.slots.values()
        actors = (actor for slot in slots for actor in slot.actors.values())
        steps = self._steps
        attempts = (
            steps.running,
            steps.postponed,
            steps.stopped.deadlines,
            *(s.steps for s in slots),
        )
        has_notes = any(batch.runs for slot in slots for batch in slot.batches)
        has_actors = any(each.run or each.run_mail or each.instance for each in actors)
        return any(attempts) or has_notes or has_actors

    def unwind(self) -> None:
        """End the coroutines of all its runs."""
        for loaded in self._activations.loaded:
            loaded.instance.object.is_dropped = True
            loaded.execution.unwind()

    def flush(self) -> None:
        """Flush the host, and begin the steps that are ready."""
        super().flush()
        self._steps.now = self.host.turns.now
        while self.alive and (attempt := self._steps.next()) is not None:
            self._begin(attempt)

    def _run(self, turn: Turn) -> None:
        if turn.method == HANDLER:
            self._handle_failure(turn)
        elif turn.kind is not TurnKind.ACTIVATION and turn.method != WORKFLOW:
            super()._run(turn)
        elif self.island.ledger.happens("slow activation"):
            self.after(self.island.delay(), self._activate, turn)
        else:  # after the other steps that end now
            self.after(0, self._activate, turn)

    def _handle_failure(self, turn: Turn) -> None:
        """Run a handler, which may retry the failed runs of its actor."""
        island = self.island
        island.ledger.counts["failure is handled"] += 1
        retries = []
        for run in island.runs() if island.ledger.happens("handler retries") else ():
            if run.key == turn.actor.key and run.state == FAILED:
                arguments = run.key, run.id, pickle.dumps(((), {}), 5)
                retries.append(Outgoing(change_of(GROUP, Store.retry_if_failed, *arguments), 0, 0))
        outcome = Outcome(NO_RESULT, messages=retries)
        self.after(island.random.choice((0, 20, 200)), self.host.turns.finish, turn, outcome)

    def _activate(self, turn: Turn) -> None:
        self._replayed.clear()
        island, outcome = self.island, self._activations.run(turn)
        if (update := outcome.run) is not None:
            entries = [Entry.unpack(each).kind for each in update.entries]
            island.note(self.name, "activates", turn.run_id, entries, update.state, update.note)
            if turn.kind is TurnKind.ACTIVATION and turn.instance and not update.is_put_off:
                _check_activation(turn.instance.loaded, update.state, update.note)
            elif update.state == PAUSED and self._replayed and self._replayed[-1].fits:
                raise Violation(PATH, f"a trial pauses a run, though it fits: {update.note}")
            if update.version is not None and update.version.version and update.is_put_off:
                self._check_migration(turn, update.version.version)
            if update.state == PAUSED:
                island.ledger.misfits.add(update.note)
            elif update.state == FAILED:  # the size of a traceback differs between installations
                outcome = outcome._replace(run=update._replace(note="an error", reply=b""))
            elif update.state == COMPLETED and outcome.state:
                receipt = Outgoing((RECEIPTS, "increment", (int(outcome.state),)), 0, 0)
                outcome = outcome._replace(messages=[*outcome.messages, receipt])
        if island.ledger.happens("slow activation"):
            self.after(island.random.choice((2, 20, 300)), self.host.turns.finish, turn, outcome)
        else:
            self.host.turns.finish(turn, outcome)

    def _check_migration(self, turn: Turn, version: int) -> None:
        """A run takes this version with the migration of its actor, so it cannot go back."""
        assert turn.journal is not None
        earlier = self._code_of(turn.journal.version.version or version)
        entries = map(Entry.unpack, turn.journal.rows)
        # Code of another shape still asks for a step whose result came late, so it fits that.
        kinds = {entry.kind for entry in entries if entry.kind != RESULT or not entry.number}
        if earlier.shape != self._code_of(version).shape and RESULT in kinds and RETRY not in kinds:
            raise Violation(PINNED, f"{turn.run_id} is migrated for code that does not fit it")

    def _begin(self, attempt: Attempt) -> None:
        """A step goes on when it is cancelled, as one in a thread does."""
        ledger, step = self.island.ledger, attempt.step
        work: Work = step.call()
        self.island.note(self.name, "begins", work, step.key)
        history = ledger.histories[work.job_id]
        if attempt.is_adopted:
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
        island = self.island
        if island.ledger.happens("step is restarted"):
            self.after(island.random.randrange(150), self._restart, attempt)
        if island.ledger.happens("host dies during a step"):
            self.after(
                island.random.randrange(100), island.random.choice((self.kill, self.give_up))
            )
        entry: Entry | None
        if attempt.is_detached:
            self._steps.finish(attempt, None)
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
        if attempt.is_detached and self.island.ledger.happens("host dies after a stop"):
            self.after(self.island.delay(), self.kill)

    async def _admit(self, attempt: Attempt) -> None:
        self.island.ledger.counts["step returns to its host"] += 1
        await self._watch(attempt).await_processes()
        self._steps.add([attempt])

    def _watch(self, attempt: Attempt) -> AttemptWatch:
        job = partial(job_for, attempt)
        observe = partial(self._observe, attempt)
        return AttemptWatch(GROUP, attempt, partial(ask, self), self._processes, job, observe)

    def _observe(self, attempt: Attempt, record: AttemptRecord) -> None:
        self._steps.observe(attempt, record.reports, (self._now_ms() - record.since_ms) / 1000)

    def _restart(self, attempt: Attempt) -> None:
        if not attempt.is_over:
            self._steps.restart(attempt.actor.run, attempt.step.key)

    def _begin_short(self, attempt: Attempt, work: Work) -> None:
        ledger, random, step = self.island.ledger, self.island.random, attempt.step
        ledger.limits.begin(attempt, self)
        self.island.pay(attempt, work.job_id)
        if ledger.happens("step kills its host"):
            self.kill()
        time_ms = random.choice((0, 5, 40, 150)) + 400 * ledger.happens("slow step")
        tokens = tuple(random.getrandbits(30) for _ in range(2 * ledger.happens("step emits")))
        for index, token in enumerate(tokens):
            output = Entry(OUTPUT, payload=b"%d" % token)
            self.after(index * time_ms, self._steps.report, attempt, output)
        if work.may_fail and ledger.happens("step fails"):
            entry = error_entry(step, ConnectionError(work.name))
        else:
            entry = Entry(RESULT, step.key, pickle.dumps(tuple(StepResult(work.name, tokens)), 5))
        self.after(time_ms, self._end, attempt, work, entry)

    def _end(self, attempt: Attempt, work: Work, entry: Entry) -> None:
        ledger = self.island.ledger
        if attempt.is_over:  # it may have been replaced, and its run may be gone
            self.island.pay(attempt, work.job_id)
        ledger.limits.end(attempt)
        attempt.has_noticed = attempt.is_over and ledger.happens("step notices")
        ledger.histories[work.job_id].end(attempt, ledger.is_planned)
        self._steps.finish(attempt, entry)


def _check_activation(loaded: LoadedRun, state: str, note: str) -> None:
    actor, main = loaded.instance.object, loaded.execution.main
    if actor.violation is not None:
        raise actor.violation
    error = main.exception() if main and main.done() and not main.cancelled() else None
    if isinstance(error, ExceptionGroup):  # of a task group with one step
        (error,) = error.exceptions
    if actor.fits and (state == PAUSED or (state == FAILED and not isinstance(error, STEP_ERRORS))):
        raise Violation(PATH, f"a run is {state}, though its code fits: {note}")


class WorkflowCaller(CallerProcess):
    """A program that also starts runs."""

    island: WorkflowIsland

    def start(self, way: str, key: str, attributes: tuple[Any, ...] = ()) -> None:
        """Start a run in one of the `WAYS`; with plain `attributes` only by `start`."""
        ledger, response = self.island.ledger, Response[Any]()
        job = ledger.job(WORKFLOW, key, self.name)
        call, job.size = Call(key, WORKFLOW, job.payload, response), len(job.payload)
        match way:
            case "start" | "start with a used id":
                id = f"run {job.id}" if way == "start" else "used"
                start = Start(GROUP, key, id, WORKFLOW, job.payload, attributes=attributes or None)
                call.operation = start.change(is_committed=False)
            case "send":
                call.operation = job.operation(Store.post, 0)
                ledger.posted.append(job)
            case "call with a key":
                call.keyed = Keyed(f"run of {key}", KEY_TTL_MS, b"same")
            case "call" if ledger.happens("nested call"):
                call.origin = Origin(GROUP, key, self.name)
        ledger.counts[f"run by {way}"] += 1
        self._submit(job, call)
