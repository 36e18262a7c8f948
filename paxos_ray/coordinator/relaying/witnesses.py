"""Asks the voters whether they can reach a process that a relay cannot, and which deputy acts.

A relay alone cannot tell a lost node from a broken link to that node, or from its own isolation.
This is like SWIM's indirect probes.
"""

import asyncio
import contextlib
import math
from collections.abc import Collection
from enum import Enum, auto

from ray.exceptions import RayError

from paxos_ray.retry import spawn
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import ClaimActing, ProbeProcess, Request

RESPONSE_TIMEOUT_S = PROCESS_TIMEOUT_S + 1.5

LEASE_S = 3.0
"""How long the voters refuse other deputies after an acting deputy's latest claim."""

CLAIM_TIMEOUT_S = 1.0


class Verdict(Enum):
    """What the voters report about a process."""

    LOST = auto()  # a majority cannot reach it
    REACHABLE = auto()  # it is not lost, and at least one voter can reach it
    UNKNOWN = auto()  # too few voters responded


async def ask_witnesses(witnesses: Collection[Peer], voters: int, address: RayAddress) -> Verdict:
    """Have the `witnesses` probe a gRPC address. They are the known ones among `voters` voters."""
    request = ProbeProcess(address=address)
    answers = await _poll(witnesses, voters, request, RESPONSE_TIMEOUT_S)
    if 2 * answers.count(False) > voters:
        return Verdict.LOST
    return Verdict.REACHABLE if any(answers) else Verdict.UNKNOWN


async def claim_lease(witnesses: Collection[Peer], voters: int | None, deputy: str) -> bool:
    """Return whether this deputy may act for the coordinator. See `ask_witnesses`.

    It may if a majority agrees, or if no voter refuses. Of two deputies that each reach a majority,
    at most one therefore acts, and one without a majority can still report the status.

    `voters` is None if the witnesses may include constituents. Those never hear the other deputy's
    claims, so no number of them can outvote a refusal.
    """
    seats = math.inf if voters is None else voters
    claim = ClaimActing(deputy=deputy, seconds=LEASE_S)
    answers = await _poll(witnesses, seats, claim, CLAIM_TIMEOUT_S)
    if 2 * answers.count(True) > seats or False not in answers:
        return True
    release = ClaimActing(deputy=deputy, seconds=0.0)  # so that a split vote does not last
    spawn(_poll(witnesses, seats, release, CLAIM_TIMEOUT_S))
    return False


async def _poll(
    witnesses: Collection[Peer], voters: float, request: Request[bool], limit_s: float
) -> list[bool | None]:
    """Collect responses until a majority agrees, or `limit_s` have passed."""
    calls = [asyncio.ensure_future(_ask(witness, request)) for witness in witnesses]
    answers: list[bool | None] = []
    try:
        with contextlib.suppress(TimeoutError):
            for call in asyncio.as_completed(calls, timeout=limit_s):
                answers.append(await call)
                if 2 * max(answers.count(True), answers.count(False)) > voters:
                    break
    finally:
        for pending in calls:
            pending.cancel()
    return answers


async def _ask(witness: Peer, request: Request[bool]) -> bool | None:
    try:
        return await witness.request(request)
    except RayError, PaxosError:  # the citizen is gone
        return None
