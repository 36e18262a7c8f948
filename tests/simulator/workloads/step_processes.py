"""Detached step processes, the Ray that runs them, and the supervisor that sweeps them.

A process may be created late, wait for resources, freeze or die. Ray may also forget a process that
is still running, as it does when the node is partitioned.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import Any, Final

from paxos_ray.durable.runtime.detached.attempt_reports import AttemptReports, claim, is_claimed_by
from paxos_ray.durable.runtime.detached.attempt_watch import name_of
from paxos_ray.durable.runtime.step_processes import ProcessSweeper, StepJob
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.steps import Attempt, Step
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.step_rows import AttemptName, AttemptView
from tests.simulator.workloads.actor_island import Process
from tests.simulator.workloads.actor_ledger import GROUP, WALL_OFFSET_MS
from tests.simulator.workloads.coroutines import ask, drive, sleep, until
from tests.simulator.workloads.long_steps import LongStep
from tests.simulator.workloads.step_ledger import ALONE, OUTCOMES
from tests.simulator.workloads.workflow_ledger import WorkflowIsland
from tests.simulator.world.monitor import Violation

POLL_MS: Final = 150
"""How often a process and its host poll their attempt's record."""

_SWEEP_INTERVAL_MS: Final = 400


async def job_for(attempt: Attempt) -> StepJob:
    """Build an attempt's job. Nothing is pickled: the step's fields include its call."""
    step = {field.name: getattr(attempt.step, field.name) for field in fields(Step)}
    no_deployment: Any = {}
    return StepJob(GROUP, no_deployment, name_of(attempt), attempt.step.key, b"", "", step)


class _Signal:
    """An event that coroutines wait for, with a timeout."""

    def __init__(self) -> None:
        self._waiting: dict[Callable[[], None], Process] = {}

    async def wait(self, process: Process) -> None:
        def begin(resume: Callable[[], None]) -> None:
            self._waiting[resume] = process
            process.clock.after(POLL_MS, self._wake, resume)

        await until(begin)

    def set(self) -> None:
        for resume in list(self._waiting):
            self._wake(resume)

    def _wake(self, resume: Callable[[], None]) -> None:
        if (process := self._waiting.pop(resume, None)) is not None:
            process.after(0, resume)


class StepActor(Process):
    """The process that runs a job. Mirrors `AttemptProcess`, without threads."""

    island: WorkflowIsland

    def __init__(self, ray: SimulatedRay, job: StepJob) -> None:
        super().__init__(ray.island, f"process {len(ray.created)}")
        self.job = job
        self.has_resources = False
        self.has_begun = False
        self.gone = _Signal()
        self._ray = ray
        self._has_entries = _Signal()
        self._history = self.island.steps.attempts[job.name]
        actor = SimpleNamespace(key=job.name.key)
        step = Step(**job.fields)
        self._attempt = Attempt(step, job.name.number, actor, job.name.id, is_detached=True)
        self._reports = AttemptReports(GROUP, self._attempt, self.name, lambda _: None)

    def end(self) -> None:
        """Exit the process. Ray notices a little later."""
        if self.alive:
            self.alive = False
            self.island.note(self.name, "ends")
            self.clock.after(self.island.delay("late exit"), self._ray.forget, self)

    def suffer(self, fault: str) -> None:
        """Inject one of the `PROCESS_FAULTS`."""
        self.island.note("fault:", fault, self.name)
        if fault == "process freezes":
            self.freeze(self.island.random.choice((100, 1_500)))
        elif self.alive:
            self._history.has_died = True
            if fault == "process dies":
                self.end()
            elif fault == "node is drained":
                notice_ms = self.island.random.choice((0, 300, inf))
                has_room = self.island.random.random() < 0.7
                self._reports.drain(WALL_OFFSET_MS + self.clock.now + notice_ms, has_room)
            else:
                self._ray.forget(self)

    async def run(self) -> None:
        """Wait for resources, claim the attempt, and send reports until the end."""
        island, name = self.island, self.job.name
        await sleep(self, island.delay())
        if island.ledger.happens("process waits for resources"):
            await sleep(self, island.random.choice((50, 300)))
            if self._ray.has(self) and island.ask(Store.attempt, plain_row(name)) is None:
                return  # the resources never arrive, so something has to kill this process
        self.has_resources = True
        answer = await ask(self, claim(GROUP, name, self.name, "node", 0))
        if is_claimed_by(self.name, AttemptView.parse(answer)):
            drive(self._call())
            await self._send_reports()
        self.end()

    async def _call(self) -> None:
        self.island.note(self.name, "begins", self.job.step, self.job.name)
        self.island.steps.begin(self.job.name)
        self._ray.check_alone(self.job.name)
        self.has_begun = True
        self._report(await LongStep(self.island, self, self._attempt, self._report).run())
        self._history.has_returned = True

    def _report(self, entry: Entry) -> None:
        self._reports.entries.append(entry)
        self._has_entries.set()

    async def _send_reports(self) -> None:
        reports = self._reports
        while not reports.must_end:
            if self._history.has_outcome:
                raise Violation(OUTCOMES, f"the process of {self.job.name} outlasts its outcome")
            if not reports.entries:
                await self._has_entries.wait(self)
            answer = await ask(self, reports.next())
            reports.answer(answer, WALL_OFFSET_MS + self.clock.now)


PROCESS_FAULTS: Final = "process dies", "process seems dead", "process freezes", "node is drained"
"""The faults that can hit a process at any time."""


class SimulatedRay:
    """A simulated Ray cluster.

    `created` lists every process ever created. `named` holds those that Ray currently knows, by
    name.
    """

    def __init__(self, island: WorkflowIsland) -> None:
        self.island = island
        self.named: dict[str, StepActor] = {}
        self.created: list[StepActor] = []
        self.creations = 0
        """The number of pending process creations."""

    @property
    def has_processes(self) -> bool:
        """Whether any process is left, even one that Ray has forgotten."""
        is_any_running = any(each.alive and each.has_resources for each in self.created)
        return bool(self.creations or self.named) or is_any_running

    def has(self, actor: StepActor) -> bool:
        """Return whether Ray considers a process alive."""
        return self.named.get(actor.job.name.process) is actor

    def check_alone(self, name: AttemptName) -> None:
        """Check that no earlier attempt's process remains when an attempt's function starts."""
        for other in (each.job.name for each in self.named.values() if each.has_begun):
            if other.tag == name.tag and other.number < name.number:
                raise Violation(ALONE, f"{name} begins beside the process of {other}")

    def create(self, job: StepJob) -> StepActor:
        """Return the process with the job's name, creating it if necessary."""
        island = self.island
        self.creations -= 1
        if job.name.process not in self.named:
            actor = self.named[job.name.process] = StepActor(self, job)
            self.created.append(actor)
            island.note(actor.name, "is created for", job.name)
            drive(actor.run())
            for fault in filter(island.ledger.happens, PROCESS_FAULTS):
                island.clock.after(
                    island.delay() * island.random.randint(0, 8), actor.suffer, fault
                )
        return self.named[job.name.process]

    def kill(self, actor: StepActor) -> None:
        """Kill a process, unless Ray has forgotten it and can no longer reach it."""
        if self.has(actor):
            actor.end()

    def forget(self, actor: StepActor) -> None:
        """Free a process's name and wake its waiters."""
        if self.has(actor):
            del self.named[actor.job.name.process]
            actor.gone.set()


class RayClient:
    """The `StepProcesses` of a host or of the supervisor."""

    def __init__(self, ray: SimulatedRay, caller: Process) -> None:
        self.ray = ray
        self.caller = caller

    def named(self, name: str) -> _NamedProcess:
        """See `StepProcesses.named`."""
        return _NamedProcess(self, name)

    async def names(self) -> list[str]:
        """See `StepProcesses.names`."""
        names: list[str] = await self.call(lambda: list(self.ray.named))
        return names

    async def call(self, action: Callable[[], object], late: str = "late read") -> Any:
        """Have Ray run an action, even if the caller dies in the meantime."""
        island = self.ray.island

        def arrive(resume: Callable[..., None]) -> None:
            self.caller.after(island.delay(), resume, action())

        return await until(partial(island.clock.after, island.delay(late), arrive))


class _NamedProcess:
    """A `StepProcess`. As in Ray, a handle sticks to one process even if its name is reused."""

    def __init__(self, client: RayClient, name: str) -> None:
        self._client = client
        self._ray = client.ray
        self._name = name
        self._actor: StepActor | None = None

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        self._ray.creations += 1
        self._actor = await self._client.call(partial(self._ray.create, job), "late creation")

    async def exists(self) -> bool:
        if self._actor is None:
            self._actor = await self._client.call(partial(self._ray.named.get, self._name))
        return self._actor is not None

    async def wait(self) -> str:
        await self.exists()
        if self._actor is not None and self._ray.has(self._actor):
            await self._actor.gone.wait(self._client.caller)
            if self._ray.has(self._actor):
                return ""
        self._actor = None
        return "it is gone"

    async def kill(self) -> None:
        await self.exists()
        if (actor := self._actor) is not None:
            await self._client.call(partial(self._ray.kill, actor))
            while self._ray.has(actor):
                await actor.gone.wait(self._client.caller)


async def supervise(ray: SimulatedRay) -> None:
    """Sweep the processes forever, like the coordinator, with a clock that may be ahead."""
    island = ray.island
    supervisor = Process(island, "supervisor")
    sweeper = ProcessSweeper(RayClient(ray, supervisor), partial(ask, supervisor))
    offset_ms = WALL_OFFSET_MS + island.random.choice((0, 1_000))
    while True:
        await sleep(supervisor, _SWEEP_INTERVAL_MS)
        groups = {GROUP: island.ask(Store.summary)}
        now_ms = offset_ms + island.clock.now
        if sweeper.is_due(groups, now_ms):
            await sweeper.sweep(groups, now_ms)
