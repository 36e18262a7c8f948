"""Finds the processes that hold a run's logs, and the mark that identifies its records."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.machines.actors.calls import AsyncStoreReader, Store
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.step_rows import AttemptName, AttemptRecord

REPLAY_SUFFIX: Final = "-replay"
"""Appended to the mark in records that a workflow method logs during replay."""

_MARK_LENGTH: Final = 12


class LogSource(NamedTuple):
    """A run's host, or the process of one attempt of a detached step.

    `step` is the step's key. Attempts are numbered as in `RunStep`, excluding those that only
    waited.
    """

    process: Process
    step: str | None = None
    attempt: int | None = None


@dataclass(slots=True)
class LogSources:
    """A run's log sources since its last continuation, in order of first activity.

    `is_complete` is False if a host from an earlier release also worked on the run.
    """

    mark: str = ""
    continuations: int = 0
    is_complete: bool = True
    sources: dict[LogSource, None] = field(default_factory=dict)


def mark_of(seed: str) -> str:
    """Return the log mark for a run's seed. Unlike a run ID, a mark is never reused."""
    return tag_of(f"log {seed}")[:_MARK_LENGTH]


async def read_log_sources(ask: AsyncStoreReader, key: str, id: str) -> LogSources:
    """Return a run's log sources. Raises `UnknownRun`."""
    from paxos_ray.durable.workflows.reports import read_entries, read_record

    reader = _Reader()
    await read_entries(ask, await read_record(ask, key, id), reader.add)
    if reader.detached:  # the latest processes may not be in the journal yet
        for name, fields in await ask(Store.attempts, [key, id]):
            record = parser_of(AttemptRecord)(fields)
            if record.claimant:
                number = parser_of(AttemptName)(name).number
                reader.add_attempt(record.step, number, Process.of_claim(record))
    return reader.found


class _Reader:
    """Collects process information from journal entries."""

    def __init__(self) -> None:
        self.found = LogSources()
        self.detached: dict[tuple[str, int], int] = {}
        """The `LogSource.attempt` of each detached attempt, by step and number."""
        self._begun = Counter[str]()
        self._taken_back = Counter[str]()
        self._version: int = journal.Version.FIRST

    def add(self, entry: Entry) -> None:
        if entry.kind == journal.START:
            self._version, _ = journal.parse_seed(entry.name)
            self.found.mark = mark_of(entry.name)
            self.found.continuations = entry.number
        elif entry.kind == journal.PUT_BACK:
            self._taken_back[entry.name] += 1
        elif entry.kind == journal.HANDOVER:
            self._taken_back.update(entry.stopped)
        self._begun.update(entry.began)
        for step in entry.detached:
            self.detached[step, self._begun[step]] = self._begun[step] - self._taken_back[step]
        if entry.process and entry.kind == journal.STARTED:
            self.add_attempt(entry.name, entry.number, Process.unpack(entry.process))
        elif entry.process:
            self.found.sources[LogSource(Process.unpack(entry.process))] = None
        elif entry.began and self._version < journal.Version.CARRIED_HOSTS:
            self.found.is_complete = False

    def add_attempt(self, step: str, number: int, process: Process) -> None:
        if attempt := self.detached.get((step, number)):  # otherwise from an earlier journal
            self.found.sources[LogSource(process, step, attempt)] = None
