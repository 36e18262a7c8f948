"""The simulated workflow: a real coroutine made of randomly chosen parts.

The run's own random generator makes the choices.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple
from zlib import crc32

from paxos_ray.client.home import IslandId
from paxos_ray.durable.workflow_contexts.run import RunContext
from paxos_ray.durable.workflows.api import StepCaller, step
from paxos_ray.durable.workflows.execution import ContinueAsNew
from paxos_ray.handles.sending import Message
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import HostCrashed
from paxos_ray.wire.errors import TimedOut
from tests.simulator.workloads.workflow_ledger import (
    NOTICES,
    OWN_RESULT,
    PATH,
    Observation,
    RunHistory,
    StepResult,
    WorkflowLedger,
)
from tests.simulator.world.monitor import Violation

ISLAND: Final = IslandId("simulated")

MISFIT: Final = "misfit"
"""The name of the step that incompatible code requests."""

REQUEST_NAME: Final = "quote"
"""The name of all requests."""

REPLIED: Final = "replied"
"""Marks the observation of a reply. The request's value and the reply follow."""

STEP_ERRORS: Final = ConnectionError, TimedOut, HostCrashed
"""The errors with which a step can fail."""

_PATIENT: Final = step.options(attempts=3, pause_s=0.02, timeout_s=0.2, grace_s=0.1)
_DAY_S: Final = 86_400


class Code(NamedTuple):
    """The code that a host runs.

    Attributes:
        order: The order in which the code iterates over a set.
        fits: If false, the code requests steps that differ from the recorded ones.
        long_steps: If nonzero, selects the step options.
        shape: The code is incompatible with journals of any other shape.
        is_brief: Whether the code consists only of steps.
        serves_requests: Whether the code mostly serves requests, and continues as new more often.
    """

    order: str
    fits: bool
    is_patched: bool
    migrates: bool
    long_steps: int = 0
    shape: int = 0
    is_pinned: bool = False
    is_brief: bool = False
    serves_requests: bool = False


class Work(NamedTuple):
    """The work that a step asks its host to do."""

    job_id: int
    name: str
    may_fail: bool


class SimulatedActor:
    """An actor instance for one replay of a run and everything after it.

    The method stores any violation in `violation`, since raising it would only fail the run.
    """

    _job_id: int
    _context: RunContext
    _continuations: int

    def __init__(self, ledger: WorkflowLedger, code: Code, state: int) -> None:
        self._ledger, self._code, self.state = ledger, code, state
        self._place = 0
        self.violation: Violation | None = None
        self.fits = True
        self.is_dropped = False
        self.has_returned = False

    @property
    def history(self) -> RunHistory:
        """The run's committed history, which can be empty during an early activation."""
        ledger = self._ledger
        return ledger.histories.get(self._job_id) or RunHistory(ledger.jobs[self._job_id])

    async def work(self, job_id: int) -> int:
        """Run the workflow and return the length of its path."""
        self._job_id = job_id
        self._context = current_context.get()
        self.fits = self._code.is_patched or not self.history.is_patched
        continuations: int = self._context._execution.continuations  # noqa: SLF001 - not for users
        self._continuations = continuations
        self._place = self.history.first_places[continuations]
        try:
            await self._do_parts()
        except asyncio.CancelledError:
            if not self.is_dropped:
                self._observe("cancelled", sends=True)
                await self._step("clean up", may_fail=True)
            raise
        if self._context.random.random() < 0.3:
            self._observe("the rest", signals=self._context.receive_all("go"))
        continuing_share = 0.6 if self._code.serves_requests else 0.2
        if not self._continuations and self._context.random.random() < continuing_share:
            raise ContinueAsNew(self.history.job.payload)
        self._observe("end", sends=True)
        self.has_returned = True
        return self._place

    async def _do_parts(self) -> None:
        random = self._context.random
        if self._code.is_brief:
            await random.choice((self._saga, self._saga, self._fan_out, self._repeat))()
            return
        parts: tuple[Callable[[], Awaitable[None]], ...] = (
            *(self._race, self._approve, self._listen, self._saga),
            *(self._book, self._fan_out, self._repeat, self._nap),
        )
        if self._code.serves_requests:
            parts = (self._serve, self._serve, self._serve, random.choice(parts))
        for place, part in enumerate(random.sample(parts, random.randint(1, 3))):
            if place == 1 and self._code.is_patched and self._context.patched("check"):
                await self._step("check")
            await part()
        if random.random() < 0.1 and not self.history.was_retried:
            raise ConnectionError("this line is mended before the retry")

    async def _race(self) -> None:
        tasks = [asyncio.create_task(self._step(f"race {each}")) for each in "ab"]
        done, pending = await asyncio.wait(tasks, timeout=0.2, return_when=asyncio.FIRST_COMPLETED)
        self._observe([task.result() for task in done], sends=True)
        # Otherwise, the loser runs alongside the next parts.
        if self._context.random.random() < 0.7:
            for task in pending:
                task.cancel()

    async def _approve(self) -> None:
        self._observe("may I?", sends=True)
        try:
            async with asyncio.timeout(self._context.random.choice((0.05, 0.3, _DAY_S))):
                self._observe("yes", signals=[await self._context.receive("go")])
        except TimeoutError:
            self._observe("no answer")

    async def _serve(self) -> None:
        """Serve a request.

        A reply depends on the time and on a step's attempt, so an uncommitted one differs.
        """
        context = self._context
        try:
            async with asyncio.timeout(context.random.choice((0.05, 0.3))):
                request = await context.request(REQUEST_NAME)
        except TimeoutError:
            self._observe("no request")
            return
        self._observe("read", signals=[request.value])
        result = None
        if context.random.random() < 0.5:
            result = await self._step(f"price {request.value}", may_fail=True)
        if context.random.random() < 0.8:
            reply = crc32(f"{request.value} {result} {context.now.timestamp()}".encode())
            request.reply(reply)
            self._observe((REPLIED, request.value, reply))

    async def _listen(self) -> None:
        """Listen for signals, leaving a task behind on each timeout."""
        for _ in range(3):
            done, _ = await asyncio.wait(
                [asyncio.create_task(self._context.receive("go"))], timeout=0.05
            )
            self._observe("heard", signals=[task.result() for task in done])
            await asyncio.sleep(0.05)

    async def _book(self) -> None:
        """Make two bookings. An error in one cancels the other."""
        try:
            async with asyncio.TaskGroup() as group:
                for name in ("flight", "hotel"):
                    group.create_task(self._step(name, may_fail=True))
        except ExceptionGroup:
            self._observe("not booked", sends=True)
            await self._step("unbook")

    async def _saga(self) -> None:
        caller = self._context.random.choice((step, _PATIENT))
        try:
            self._observe(await self._step("charge", caller, may_fail=True))
        except STEP_ERRORS as error:
            self._observe(type(error).__name__, sends=True)
            await self._step("refund", may_fail=True)

    async def _fan_out(self) -> None:
        caller = self._context.random.choice((step, _PATIENT))
        steps = (self._step(each, caller, may_fail=True) for each in self._code.order)
        self._observe(sorted(await asyncio.gather(*steps)))

    async def _repeat(self) -> None:
        """Run two steps that differ only in their order of occurrence."""
        for name in ("first", "second"):
            self._observe(await self._step(name, step.options(key="again")))

    async def _nap(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._step("beside a sleep"))
            await asyncio.sleep(self._context.random.choice((0.01, 0.2)))
            self._observe("awake")

    async def _step(self, name: str, caller: StepCaller = step, may_fail: bool = False) -> Any:
        name += "+" * self._continuations
        if not self._code.fits and name in self.history.results:
            name, caller, self.fits = MISFIT, step, False
        if self._code.long_steps:
            caller = self._with_long_options(caller, name, may_fail)
        if limit := self._ledger.limits.limit_of(name):
            caller = caller.options(limit=limit)
        outcome: Any = await caller(Work, self.history.job.id, name, may_fail)
        if (result := StepResult._make(outcome)).name != name:
            self._fail(OWN_RESULT, f"gets {result} for the step {name}")
        return outcome

    def _with_long_options(self, caller: StepCaller, name: str, may_fail: bool) -> StepCaller:
        choice = crc32(f"{self._code.long_steps} {name}".encode())
        caller = caller.options(detached=choice % 3 > 0, grace_s=(0.05, 1, 30)[choice // 3 % 3])
        return caller.options(attempts=3, pause_s=0.02, silence_s=0.2) if may_fail else caller

    def _observe(self, value: object, sends: bool = False, signals: Sequence[int] = ()) -> None:
        context, path = self._context, self.history.path
        notice = 100 * self.history.job.id + self._place + 1 if sends else 0
        seen = Observation(self._place, (value, context.now.timestamp()), notice, tuple(signals))
        self._place += 1
        if (
            context.is_replaying
            and self.fits
            and path[seen.place : self._place] not in ([], [seen])
        ):
            self._fail(PATH, f"sees {seen} in a replay of {path}")
        context.emit(tuple(seen))
        if sends:
            context._add_message(Message(ISLAND, "", (NOTICES, "increment", (notice,)), 0, 0))

    def _fail(self, check: str, detail: str) -> None:
        self.violation = self.violation or Violation(check, f"{self.history.job} {detail}")
