"""Tells a host which actors its detached steps are waiting for.

A host cannot call a step's process, whose main thread is busy running the step. Instead, the
process reports its waits for as long as it has any, one report at a time. A report may be stale by
the time it is used, but the second report to arrive after a request must have been created after
that request. Cycle detection therefore waits for the second report.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.runtime.circles import HostFinder
from paxos_ray.durable.runtime.detached.attempt_watch import name_of
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.rows import plain
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls

INTERVAL_S: Final = 0.5
"""The delay between reports, unless the host wants the next one immediately."""

_TIMEOUT_S: Final = 2.0
_POLL_INTERVAL_S: Final = 0.01


@dataclass(slots=True)
class ReportedWaits:
    """The waits that a detached step's process has reported.

    Attributes:
        targets: The actors in the latest report.
        count: The number of reports received.
        wanted: The report number that a cycle search is waiting for.
    """

    targets: list[ActorName] = field(default_factory=list)
    count: int = 0
    wanted: int = 0


def note_waits(attempt: Attempt, targets: list[ActorName]) -> bool:
    """Record a report and return whether the next one is wanted immediately."""
    waits: ReportedWaits = attempt.reported_waits or ReportedWaits()
    attempt.reported_waits = waits
    waits.targets = targets
    waits.count += 1
    return waits.count < waits.wanted


def targets_of(attempt: Attempt) -> list[ActorName]:
    """Return the actors that an attempt is waiting for, as far as its host knows."""
    if attempt.context is not None:
        return list(attempt.context._current_wait().targets)
    return [] if attempt.reported_waits is None else list(attempt.reported_waits.targets)


def awaited_runs_of(attempt: Attempt) -> list[ActorName]:
    """Return the actors whose runs must make progress before an attempt can end.

    Unlike `targets_of`, this includes waits that prove no deadlock, such as waits for replies.
    """
    if (callee := attempt.awaited_callee) is not None:
        return [ActorName(callee.group, callee.key)]
    if attempt.context is None:
        return targets_of(attempt)
    return list(attempt.context._awaited_runs())  # noqa: SLF001 - internal API


async def refresh(attempts: list[Attempt]) -> None:
    """Wait for reports created after this call. Forget an unresponsive process's waits."""
    reported = [each.reported_waits for each in attempts if each.reported_waits is not None]
    numbers = [waits.count + 2 for waits in reported]
    for waits, number in zip(reported, numbers, strict=True):
        waits.wanted = number
    deadline = Deadline(_TIMEOUT_S)
    for waits, number in zip(reported, numbers, strict=True):
        while waits.targets and waits.count < number:
            if deadline.expired:
                waits.targets = []
            await asyncio.sleep(_POLL_INTERVAL_S)


async def report_waits(client: Client, group: str, attempt: Attempt) -> None:
    """Report an attempt's waits from its process to its host, until cancelled."""
    name = name_of(attempt)
    actor = ActorName(group, name.key)
    reported: list[ActorName] = []
    hosts = HostFinder(client)
    is_wanted = False
    while True:
        if not is_wanted:
            await asyncio.sleep(INTERVAL_S)
        is_wanted = False
        targets = targets_of(attempt)
        if targets or reported:
            with suppress(Exception):  # the host is unavailable
                is_wanted = await hosts.ask(actor, calls.note_waits(tuple(name), plain(targets)))
                reported = targets
            if not is_wanted:
                hosts = HostFinder(client)  # the slot may move
