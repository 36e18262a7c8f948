"""Moves runs to the current code for `Actors.move_runs`. Hosts check compatibility."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from paxos_ray.client import blocking
from paxos_ray.client.outages import timed_out
from paxos_ray.durable.calling.waiters import Blocking, finish
from paxos_ray.durable.workflows.reports import RunStatus, status_of
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, unchecked
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    FAILED,
    FINAL,
    QUEUED,
    RunRecord,
    RunVersion,
)
from paxos_ray.retry import Deadline

MAX_MOVING: Final = 1_000
"""The maximum number of runs that one call moves concurrently.

Each move uses a message, which counts as a waiting message.
"""

POLL_INTERVAL_S: Final = 0.05

_NOT_TRIED: Final = {
    FAILED: "it has failed. A retry takes the current code if that fits",
    QUEUED: "it is queued for a retry, which takes the current code if that fits",
}


@dataclass(slots=True)
class RunMove:
    """The result of `Actors.move_runs`."""

    moved: int = 0
    """The number of runs that moved to the current code."""

    left: list[RunStatus] = field(default_factory=list)
    """The runs that kept their code. Each run's `misfit` gives the reason."""


def move(
    waiter: Blocking,
    group: str,
    runs: Iterable[RunStatus],
    deadline: Deadline,
    show: Callable[[str], None],
) -> RunMove:
    """Move runs that use older code and wait for their hosts. Raises `TimedOut`."""
    result = RunMove()
    unasked = iter(runs)
    moving: list[RunStatus] = []
    while True:
        if new := list(islice(unasked, MAX_MOVING - len(moving))):
            finish(waiter.write(change_of(group, Store.move_runs, _names_of(new))))
        elif not moving:
            return result
        elif deadline.expired:
            raise timed_out(
                f"{result.moved:,} runs were moved, and {len(result.left):,} do not fit. "
                f"{len(moving):,} will be tried when their running steps have ended, such as "
                f"{moving[0].id!r} of {group}[{moving[0].key!r}]. Call again for the rest"
            )
        else:
            blocking.sleep(POLL_INTERVAL_S)
        asked = moving + new
        moving = []
        answers = finish(waiter.ask(query_of(group, Store.run_versions, _names_of(asked))))
        for before, answer in zip(asked, answers, strict=True):
            if answer is not None and _is_undecided(result, before, *answer):
                moving.append(before)
        show(f"{result.moved:,} moved, {len(result.left):,} left, {len(moving):,} being tried")


def _is_undecided(
    result: RunMove, before: RunStatus, record: Plain[RunRecord], version: Plain[RunVersion]
) -> bool:
    """Add a run to the result, or return True if its host has not tried it yet."""
    attributes = unchecked((before.tenant, before.priority, before.tags.items()))
    run = status_of(record, before.latest_output, version, attributes)
    if run.version not in (before.version, None):
        result.moved += 1
    elif run.state in BEGUN and parser_of(RunVersion)(version).is_moving:
        return True
    elif run.state in BEGUN:
        result.left.append(replace(run, misfit=run.misfit or "it was pinned meanwhile"))
    elif run.state not in FINAL and run.is_pinned:
        result.left.append(replace(run, misfit=_NOT_TRIED[run.state]))
    return False


def _names_of(runs: list[RunStatus]) -> list[tuple[str, str]]:
    return [(encode_key(run.key), run.id) for run in runs]
