"""Detached step processes, as seen by hosts and their supervisor."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Protocol

from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Ask, Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.step_rows import ASKED, AttemptName, AttemptRecord
from paxos_ray.released_names import keep_names

IDLE_SWEEP_MS: Final = 30_000
"""How often to list processes when none are known to exist.

An attempt may have come and gone between sweeps, or an old host may have created its process late.
"""

OTHER_FILES: Final = "paxos_ray.other_files"
"""The `error_type` of an attempt that could not start: its node is missing the pinned code."""

NO_IMPORT: Final = "paxos_ray.no_import"
"""The `error_type` of an attempt that could not start: its application cannot be imported."""


class StepJob(NamedTuple):
    """Everything a process needs to run one step attempt.

    Attributes:
        group: The name of the actor group.
        step: The step's key.
        call: The step's call, target and options, pickled with the code in `deployment`.
        run_call_id: The run's call ID.
        fields: Field values for the `Step`.
    """

    group: str
    deployment: Deployed
    name: AttemptName
    step: str
    call: bytes
    run_call_id: str
    fields: dict[str, Any]


class Unclaimed(NamedTuple):
    """An attempt in `group` whose process has not started."""

    group: str
    name: AttemptName
    record: AttemptRecord


class StepProcess(Protocol):
    """The process that is currently registered under an attempt's name."""

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        """Create the process if needed. Raise `InvalidArgument` if Ray rejects the options."""

    async def exists(self) -> bool:
        """Return whether the process is running or waiting for resources."""

    async def wait(self) -> str:
        """Wait briefly, or until the process is gone.

        Returns how the process exited, or an empty string if it has not. Raises `InvalidArgument`
        if Ray could not start it with the given options.
        """

    async def kill(self) -> None:
        """Kill the process and wait until it is gone."""


class StepProcesses(Protocol):
    """The processes for the detached steps of one island."""

    def named(self, name: str) -> StepProcess:
        """Return the process with this `AttemptName.process`."""

    async def names(self) -> list[str]:
        """Return the names of all existing processes."""


class ProcessSweeper:
    """Kills processes that have no record or have exceeded their grace period.

    Their hosts normally do this first, but may have died (rule "no process left behind").
    """

    def __init__(self, processes: StepProcesses, ask: Ask) -> None:
        self._processes = processes
        self._ask = ask
        self._due_ms = 0

    def is_due(self, groups: Mapping[str, Summary], now_ms: int) -> bool:
        """Return whether any processes may exist, given the summaries of all groups."""
        return self._due_ms <= now_ms or any("detached" in group for group in groups.values())

    async def sweep(self, groups: Mapping[str, Summary], now_ms: int) -> list[Unclaimed]:
        """Check every process once and return the attempts that have not started."""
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
                record = parser_of(AttemptRecord)(fields)
                process = parser_of(AttemptName)(name).process
                if record.state == ASKED:
                    unclaimed.append(Unclaimed(group, parser_of(AttemptName)(name), record))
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
