"""Finds out which processes have the logs of a run, and by which mark its records are known."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.durable.workflows.reports import Ask, read_entries
from paxos_ray.machines.actors.schema.holders import tag_of
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.schema.step_rows import AttemptName, AttemptRecord

REPLAY_SUFFIX: Final = "-replay"
"""It follows the mark in the records that a workflow's method logs while it is replayed."""

_MARK_LENGTH: Final = 12


class LogSource(NamedTuple):
    """A host of a run; or the process of this `attempt` at the detached `step` with this key."""

    process: Process
    step: str | None = None
    attempt: int | None = None


@dataclass(slots=True)
class LogSources:
    """The `sources` of a run since the last of its `continuations`, in the order of their first
    work. Unless it `is_complete`, a host of an earlier release has worked on it, too."""

    mark: str = ""
    continuations: int = 0
    is_complete: bool = True
    sources: dict[LogSource, None] = field(default_factory=dict)


def mark_of(seed: str) -> str:
    """The mark of the run with this seed. Unlike its id, no other run has it, not even later."""
    return tag_of(f"log {seed}")[:_MARK_LENGTH]


async def read_log_sources(ask: Ask, key: str, id: str) -> LogSources:
    """Those of a run. Raises `UnknownRun`."""
    found = LogSources()
    detached: set[str] = set()
    version = journal.Version.FIRST

    def add(entry: Entry) -> None:
        nonlocal version
        detached.update(entry.detached)
        if entry.kind == journal.START:
            version, _ = journal.parse_seed(entry.name)
            found.mark = mark_of(entry.name)
            found.continuations = entry.number
        elif not entry.process:
            if entry.began and version < journal.Version.CARRIED_HOSTS:
                found.is_complete = False
        elif entry.kind != journal.STARTED:
            found.sources[LogSource(Process.unpack(entry.process))] = None
        elif entry.name in detached:  # else it is of the journal before a continuation
            found.sources[LogSource(Process.unpack(entry.process), entry.name, entry.number)] = None

    await read_entries(ask, RunRecord._make(await ask("run", key, id, False)), add)
    # No host may have noted the latest processes yet.
    for name, fields in await ask("attempts", [key, id]) if detached else ():
        record = AttemptRecord._make(fields)
        if record.claimant and record.step in detached:
            number = AttemptName._make(name).number
            found.sources[LogSource(Process.of_claim(record), record.step, number)] = None
    return found
