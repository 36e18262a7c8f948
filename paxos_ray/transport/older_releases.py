"""Detects processes whose release is too old to run alongside this one.

Otherwise, a program would send such an island requests that it does not understand. Asking every
process for its release would slow down every client, and is rarely necessary: once an island's
feature level reaches `OLDEST_SERVED`, it admits no older citizens. A client therefore checks only
after a response with a lower level (see `client.level_gate`). Operations that add or replace
citizens check before they start.

`status` and `shutdown` skip the check, because a shutdown is one way to upgrade such an island.
"""

import contextlib
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from typing import Any, cast

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, Link
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import Deadline
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import function_runner
from paxos_ray.wire.errors import NotAdmitted, UpgradeNeeded, older_citizens_error
from paxos_ray.wire.reports import Introduction, IslandReport

_ANSWER_TIMEOUT_S = 2.0


def refuse_older_island(link: Link) -> None:
    """Raise `UpgradeNeeded` if a citizen or the coordinator reports in time that it is too old."""
    refuse_older_citizens(link.island, citizens_of(link))
    if is_older_relay(link.coordinator.actor, _ANSWER_TIMEOUT_S):
        raise UpgradeNeeded(
            f"the coordinator of island {link.island!r} still runs an old paxos_ray, because a "
            f"renewal has not finished: run `paxos-ray renew {link.island}`"
        )


def citizens_of(link: Link) -> list[Any]:
    """Return a peer for each citizen that Ray lists for this island."""
    peers = map(link.citizen, link.citizens())
    return [peer for peer in peers if peer is not None]


def refuse_older_citizens(
    island: str, citizens: list[Any], limit_s: float = _ANSWER_TIMEOUT_S
) -> list[Introduction]:
    """Raise `UpgradeNeeded` if any of these citizens is too old.

    Returns the introductions of the citizens that responded within `limit_s` seconds.
    """
    introductions = introductions_of(citizens, limit_s)
    older = [each for each in introductions if each.level < OLDEST_SERVED]
    if older:
        raise older_citizens_error(island, older)
    return introductions


def introductions_of(citizens: list[Any], limit_s: float = _ANSWER_TIMEOUT_S) -> list[Introduction]:
    """Return the introductions of the citizens that respond within `limit_s` seconds."""
    deadline = Deadline(limit_s)
    calls = [citizen.introduce.remote(None) for citizen in citizens]
    introductions: list[Introduction] = []
    for call in calls:
        with contextlib.suppress(CallFailed, NotAdmitted):
            introductions.append(call.wait(deadline.left_s(at_least=0.01)))
    return introductions


def with_releases(link: Link, report: IslandReport) -> IslandReport:
    """Complete a report from a coordinator before 0.17 by asking the processes themselves."""
    peers = filter(None, (link.citizen(citizen.id) for citizen in report.citizen_reports))
    introductions = {each.identity.id: each for each in introductions_of(list(peers))}
    citizens = (each.completed(introductions.get(each.id)) for each in report.citizen_reports)

    def own_release(_: object) -> str:
        return str(import_module("paxos_ray.wire.version").__version__)

    release = _run_in_relay(link.coordinator.actor, own_release, _ANSWER_TIMEOUT_S)
    return replace(report, citizen_reports=tuple(citizens), release=release)


def is_older_relay(actor: Any, limit_s: float) -> bool:
    """Return whether a coordinator or deputy is too old, or False on timeout.

    An old relay's responses never include its release, so this sends it a function to run.
    """

    def highest_level(_: object) -> int:
        return getattr(import_module("paxos_ray.machines"), "LEVEL", 0)  # 0.1 has no levels

    level = _run_in_relay(actor, highest_level, limit_s)
    return level is not None and level < OLDEST_SERVED


def _run_in_relay[T](actor: Any, function: Callable[[object], T], limit_s: float) -> T | None:
    """Run a function in a relay's process and return its result, or None on timeout.

    The function must be nested, so that it is pickled by value instead of by its module's name.
    """
    try:
        run_in_relay = call_ray(function_runner, actor)
        if run_in_relay is None:
            return None
        result: Any = call_ray(ray.get, call_ray(run_in_relay, function), timeout=limit_s)
    except RayError:
        return None
    return cast(T, result)
