"""The processes of detached steps, as hosts and their supervisor see them."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Store, StoreCall, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.actors.schema.step_rows import ASKED, AttemptName, AttemptRecord
from paxos_ray.released_names import keep_names

T = TypeVar("T")


class Ask(Protocol):
    """Sends a call to a store. It waits while the island is away."""

    def __call__(self, call: StoreCall[T], /) -> Awaitable[T]:
        """The answer to the call."""


IDLE_SWEEP_MS: Final = 30_000
"""How often the processes are listed while none is known. An attempt may have come and gone between
two sweeps, or an old host may have created its process late."""

OTHER_FILES: Final = "paxos_ray.other_files"
"""The `error_type` of an attempt that has not begun, since its node lacks the pinned code."""

NO_IMPORT: Final = "paxos_ray.no_import"
"""The `error_type` of an attempt that has not begun, since its application cannot be imported."""


class StepJob(NamedTuple):
    """All that a process needs for an attempt at the `step` with this key, in the actors called
    `group`. `call` is the pickle of the step's call, its target and its options, by the code of
    `deployment`. `run_call_id` is that of the run, and `fields` are those of the `Step`."""

    group: str
    deployment: Deployed
    name: AttemptName
    step: str
    call: bytes
    run_call_id: str
    fields: dict[str, Any]


class Unclaimed(NamedTuple):
    """An attempt of the actors called `group` whose process has not begun."""

    group: str
    name: AttemptName
    record: AttemptRecord


class StepProcess(Protocol):
    """The process that currently has the name of one attempt."""

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        """Create the process, unless it exists. Raises `InvalidArgument` if Ray rejects the
        options."""

    async def exists(self) -> bool:
        """Whether the process runs, or waits for resources."""

    async def wait(self) -> str:
        """Wait a moment, or until it is gone. Returns how it has ended; empty if it has not.
        Raises `InvalidArgument` if Ray could not start it with its options."""

    async def kill(self) -> None:
        """End the process, and wait until it is gone."""


class StepProcesses(Protocol):
    """The processes for the detached steps of one island."""

    def named(self, name: str) -> StepProcess:
        """The process with this `AttemptName.process`."""

    async def names(self) -> list[str]:
        """The names of all processes that exist."""


class ProcessSweeper:
    """Kills the processes that have no record, or have outlasted their grace: rule "no process left
    behind". Their hosts do that first, but may have died."""

    def __init__(self, processes: StepProcesses, ask: Ask) -> None:
        self._processes = processes
        self._ask = ask
        self._due_ms = 0

    def is_due(self, groups: Mapping[str, Summary], now_ms: int) -> bool:
        """Whether there may be processes, given the summaries of all groups."""
        return self._due_ms <= now_ms or any("detached" in group for group in groups.values())

    async def sweep(self, groups: Mapping[str, Summary], now_ms: int) -> list[Unclaimed]:
        """Look at all processes once. Returns the attempts that have not begun."""
        # A record is older than its process, so the processes must be listed first.
        unwanted = dict.fromkeys(await self._processes.names())
        if unwanted:
            groups = await self._ask(ALL_SUMMARIES)
        with_records = [name for name, group in groups.items() if "detached" in group]
        self._due_ms = 0 if unwanted or with_records else now_ms + IDLE_SWEEP_MS
        overdue = []
        unclaimed = []
        for group in with_records:
            for name, fields in await self._ask(query_of(group, Store.attempts, [])):
                record = AttemptRecord._make(fields)
                process = AttemptName._make(name).process
                if record.state == ASKED:
                    unclaimed.append(Unclaimed(group, AttemptName._make(name), record))
                if 0 < record.stop_ms <= now_ms:
                    unwanted[process] = None  # it may be newer than the listing
                    overdue.append(change_of(group, Store.forget_attempt, name))
                else:
                    unwanted.pop(process, None)
        for process in unwanted:
            await self._processes.named(process).kill()
        for operation in overdue:
            await self._ask(operation)
        return unclaimed


keep_names(__name__)
