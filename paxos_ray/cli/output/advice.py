"""Advice for the user: which command to run next, and what continues after a timeout."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import paxos_ray
from paxos_ray.cli.exit_codes import CommandError, Exit

_SOON_S = 10.0


def to_type(*arguments: object, address: str | None = None) -> str:
    """The `paxos-ray` command with these arguments, in backquotes. `address` is the cluster that
    the user named, if any."""
    where = () if address is None else ("--address", address)
    words = [paxos_ray.redact_url(str(word)) for word in (*arguments, *where)]
    return f"`{shlex.join(['paxos-ray', *words])}`"


@contextmanager
def when_late(advise: Callable[[], str]) -> Iterator[None]:
    """Add `advise()` to the message if a `TimedOut` is raised: what continues, and how to stop
    it."""
    try:
        yield
    except paxos_ray.TimedOut as error:
        raise CommandError(f"{error}\n{advise()}", Exit.TIMEOUT) from None


def scaling(island: paxos_ray.Island, citizens: int, address: str | None) -> str:
    """Advice for an island that has not reached `citizens` in time."""
    look = to_type("status", island.name, address=address)
    try:
        status = island.status(timeout_s=_SOON_S)
    except paxos_ray.PaxosError:
        return f"The island may still be scaling: check with {look}."
    if status.population != citizens:
        return f"The island is not scaling: its target is still {status.population} citizens."
    there = len(status.citizens)
    stop = to_type("scale", island.name, there, address=address)
    if there == citizens:
        return f"The island continues: {look} shows its progress."
    return f"The island continues to scale: {look} shows its progress, {stop} stops it."


def renewing(name: str, address: str | None) -> str:
    """Advice for an island that has not replaced all citizens in time."""
    look = to_type("status", name, address=address)
    return (
        "The island continues to replace its citizens, one at a time, and serves its clients "
        f"meanwhile: {look} shows its progress. This cannot be stopped."
    )


def launching(name: str, address: str | None) -> str:
    """Advice for an island that was not launched in time."""
    try:
        left = name in paxos_ray.islands()
    except paxos_ray.PaxosError:
        left = False
    if left:
        end = to_type("shutdown", name, address=address)
        return f"Some of its processes are still running: {end} ends them."
    return "All its processes were ended. Try again with a longer --timeout, or fewer citizens."


def recovering(name: str, secret: bytes | None, address: str | None) -> str:
    """Advice for an island that was not recovered in time."""
    try:
        island = paxos_ray.attach(name, secret=secret)
        citizens = island.status(timeout_s=_SOON_S).population
    except paxos_ray.PaxosError:
        return "The recovery is not complete: run the same command again."
    return f"The island is running again. {scaling(island, citizens, address)}"
