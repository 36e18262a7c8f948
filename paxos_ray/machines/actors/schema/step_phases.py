"""Describes what detached step attempts are doing, for run inspection."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from paxos_ray.machines.actors.schema.step_rows import (
    ASKED,
    CLAIMED,
    IN_USE,
    MISSING,
    AttemptName,
    AttemptRecord,
)

Phase = Literal[
    "starting",
    "waiting for resources",
    "waiting for a node",
    "waiting for the former attempt",
    "running",
    "stopping",
    "ended",
]
"""See `StepAttempt`."""

_MAX_PLACES: Final = 3  # above this many attempts, the status only counts the running ones
_MAX_PHRASES: Final = 5


class Whereabouts(NamedTuple):
    """The phase and location of attempt `number` at the step with key `step`.

    `is_wanted` is true while the run still wants the attempt.
    """

    step: str
    number: int
    is_wanted: bool
    phase: Phase
    resources: str
    address: str
    pid: int


def whereabouts_of(attempts: Iterable[tuple[AttemptName, AttemptRecord]]) -> Iterator[Whereabouts]:
    """Yield the phase and location of a run's attempts, which must be sorted by name."""
    tags = set()
    for name, record in attempts:
        phase = _phase_of(record, has_earlier=name.tag in tags)
        tags.add(name.tag)
        place = record.resources, record.node, record.pid
        yield Whereabouts(record.step, name.number, not record.stop_ms, phase, *place)


def describe_phase(
    phase: Phase, resources: str | None, address: str | None, pid: int | None
) -> str:
    """Format an attempt's phase, as in `running in process 12 on 10.0.0.3`."""
    if phase == "waiting for resources":
        return f"{phase} ({resources})"
    if phase == "waiting for a node":
        return f"{phase} with {resources}"
    if phase == "waiting for the former attempt":
        return f"{phase}'s process to end"
    return f"{phase} in process {pid} on {address}" if pid and phase != "ended" else phase


def describe_attempts(attempts: Sequence[Whereabouts]) -> str:
    """Describe detached attempts for the status of their run."""
    has_places = len(attempts) <= _MAX_PLACES
    counts = Counter(
        describe_phase(each.phase, each.resources, each.address, each.pid if has_places else None)
        for each in attempts
    )
    if len(attempts) == 1:
        return f"detached: {next(iter(counts))}"
    phrases = [f"{count:,} {phrase}" for phrase, count in counts.most_common(_MAX_PHRASES)]
    return f"detached: {'; '.join(phrases)}{'; …' if len(counts) > _MAX_PHRASES else ''}"


def _phase_of(record: AttemptRecord, has_earlier: bool) -> Phase:
    if record.state == CLAIMED:
        return "stopping" if record.stop_ms else "running"
    if record.state != ASKED:
        return "ended"
    if has_earlier:
        return "waiting for the former attempt"
    if record.shortage == IN_USE:
        return "waiting for resources"
    return "waiting for a node" if record.shortage == MISSING else "starting"
