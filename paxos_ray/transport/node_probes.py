"""Finds nodes that do not respond although Ray still lists them.

With its default health checks, Ray takes a minute to give up on a silent node. Until then, it
keeps scheduling actors there, and they never start.
"""

import asyncio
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
    return (await _raylet_addresses()).get(node)


async def _raylet_addresses() -> dict[str, RayAddress]:
    with contextlib.suppress(RayError, OSError, RuntimeError):
        records: list[dict[str, Any]] = await in_thread(call_ray, ray.nodes)
        return {r["NodeID"]: (r["NodeManagerAddress"], r["NodeManagerPort"]) for r in records}
    return {}


async def silent_among(nodes: Collection[str]) -> list[str]:
    """Return the nodes whose raylets ignore or refuse a probe."""
    known = await _raylet_addresses() if nodes else {}
    addresses = {id: address for id, address in known.items() if id in nodes}
    probes = (process_answers(address, PROCESS_TIMEOUT_S) for address in addresses.values())
    answers = await asyncio.gather(*probes)
    return [id for id, answer in zip(addresses, answers, strict=True) if not answer]


async def is_node_silent(node: str) -> bool:
    """Return whether a node's raylet ignores or refuses a probe. False if the node is unknown."""
    return bool(await silent_among([node]))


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
