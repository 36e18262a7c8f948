"""Makes Ray restart the coordinator on a different node from the one in its options.

The options cannot be changed, but they let Ray choose another node if the preferred one is full. A
placeholder actor therefore queues on that node for the coordinator's share of the nominal resource,
and holds it briefly.
"""

import asyncio
import os
import threading

import ray

from paxos_ray.transport.ray_calls import as_remote, create_named, find_named
from paxos_ray.transport.ray_internals import NOMINAL_RESOURCE, reserved_by_actors
from paxos_ray.transport.scheduling import LEAST_AMOUNT, pinned_to
from paxos_ray.wire.settings import namespace

OCCUPIED_S = 3.0
"""How long the placeholder runs. Ray picks a node as soon as an actor exits."""

QUEUED_AFTER_S = 0.5
"""Time for the placeholder's request to reach the slow node, which Ray does not confirm."""

_NAME = "placeholder"


class Placeholder:
    """An actor that only occupies resources, and exits on its own."""

    def __init__(self) -> None:
        threading.Timer(OCCUPIED_S, os._exit, (0,)).start()


async def occupy_after_exit(island: str, node: str) -> None:
    """Arrange for this node to be full once the calling actor exits. Ray errors propagate."""
    of_others = await reserved_by_actors(node, NOMINAL_RESOURCE) - LEAST_AMOUNT
    configured = as_remote(Placeholder).options(
        name=_NAME,
        namespace=namespace(island),
        lifetime="detached",
        num_cpus=0,
        resources={NOMINAL_RESOURCE: min(1.0, 1 - of_others + LEAST_AMOUNT / 2)},  # Ray rounds down
        **pinned_to(node),
    )
    await asyncio.to_thread(create_named, configured)
    await asyncio.sleep(QUEUED_AFTER_S)


def end_placeholder(island: str) -> None:
    """Kill the placeholder, if any. It would wait forever if another actor got there first."""
    if (placeholder := find_named(_NAME, island)) is not None:
        ray.kill(placeholder)
