"""Asks the voters whether they can reach a process that a relay cannot.

A relay alone cannot tell a lost node from a broken link to that node, or from its own isolation.
This is like SWIM's indirect probes.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection
from enum import Enum, auto

from ray.exceptions import RayError

from paxos_ray.transport.peer import Peer
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S
from paxos_ray.wire.errors import PaxosError
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.requests import ProbeProcess

RESPONSE_TIMEOUT_S = PROCESS_TIMEOUT_S + 1.5


class Verdict(Enum):
    """What the voters report about a process."""

    LOST = auto()  # a majority cannot reach it
    REACHABLE = auto()  # it is not lost, and at least one voter can reach it
    UNKNOWN = auto()  # too few voters responded


async def ask_witnesses(witnesses: Collection[Peer], voters: int, address: RayAddress) -> Verdict:
    """Have the `witnesses` probe a gRPC address. They are the known ones among `voters` voters."""
    probes = [asyncio.ensure_future(_probe(witness, address)) for witness in witnesses]
    results: list[bool | None] = []
    try:
        with contextlib.suppress(TimeoutError):
            for probe in asyncio.as_completed(probes, timeout=RESPONSE_TIMEOUT_S):
                results.append(await probe)
                if 2 * results.count(False) > voters:
                    return Verdict.LOST
    finally:
        for pending in probes:
            pending.cancel()
    return Verdict.REACHABLE if any(results) else Verdict.UNKNOWN


async def _probe(witness: Peer, address: RayAddress) -> bool | None:
    try:
        return await witness.request(ProbeProcess(address=address))
    except (RayError, PaxosError):  # the citizen is gone, or runs an earlier release
        return None
