"""Detects processes whose release is too old to run alongside this one.

Otherwise, a program would send such an island requests that it does not understand. Asking every
process for its release would slow down every client, and is rarely necessary: once an island's
feature level reaches `OLDEST_SERVED`, it admits no older citizens. A client therefore checks only
after a response with a lower level (see `Client._check_level`). Operations that add or replace
citizens check before they start.
"""

import contextlib
from importlib import import_module
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, Link
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import Deadline
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import function_runner
from paxos_ray.wire.errors import NotAdmitted, UpgradeNeeded, older_citizens_error
from paxos_ray.wire.reports import Introduction

_ANSWER_TIMEOUT_S = 2.0


def refuse_older_island(link: Link) -> None:
    """Raise `UpgradeNeeded` if a citizen or the coordinator reports in time that it is too old."""
    refuse_older_citizens(link.island, citizens_of(link))
    refuse_older_relay(link.island, link.coordinator.actor)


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


def refuse_older_relay(island: str, actor: Any) -> None:
    """Raise `UpgradeNeeded` if a coordinator or deputy reports in time that it is too old.

    An old relay's responses never include its release, so this sends it a function to run.
    """

    def highest_level(_: object) -> int:  # nested, so that it is pickled by value
        return getattr(import_module("paxos_ray.machines"), "LEVEL", 0)  # 0.1 has no levels

    with contextlib.suppress(RayError):
        run_in_relay = call_ray(function_runner, actor)
        if run_in_relay is None:
            return
        call = call_ray(run_in_relay, highest_level)
        level: Any = call_ray(ray.get, call, timeout=_ANSWER_TIMEOUT_S)
        if level < OLDEST_SERVED:
            raise UpgradeNeeded(
                f"the coordinator or deputy of island {island!r} still runs paxos_ray 0.17 or "
                "earlier, because a renewal has not finished: install the release that its "
                f"citizens run, and run `paxos-ray renew {island}`"
            )
