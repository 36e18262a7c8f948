"""Finds nodes that do not respond although Ray still lists them.

With its default health checks, Ray takes a minute to give up on a silent node. Until then, it
keeps scheduling actors there, and they never start.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.reports import RayAddress


async def raylet_address(node: str) -> RayAddress | None:
    """Return the gRPC address of a node's raylet, or None if Ray cannot tell."""
    with contextlib.suppress(RayError, OSError, RuntimeError):
        records: list[dict[str, Any]] = await in_thread(call_ray, ray.nodes)
        for record in records:
            if record["NodeID"] == node:
                return record["NodeManagerAddress"], record["NodeManagerPort"]
    return None


async def is_node_silent(node: str) -> bool:
    """Return whether a node's raylet ignores or refuses a probe. False if the node is unknown."""
    address = await raylet_address(node)
    return address is not None and not await process_answers(address, PROCESS_TIMEOUT_S)


async def choose_responsive(choose: Callable[[Collection[str]], str | None]) -> str | None:
    """Return the best node that responds, or else the best node.

    `choose` returns the best node except for the given ones, or None if there is no other.
    """
    silent: list[str] = []
    while (node := choose(silent)) is not None:
        if not await is_node_silent(node):
            return node
        silent.append(node)
    return silent[0] if silent else None
