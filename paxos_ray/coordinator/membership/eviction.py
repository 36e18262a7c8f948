"""Makes Ray restart the coordinator on another node than the one that its options name.

Those options cannot change, but they let Ray choose another node if that one has no room. So a
placeholder waits there for the coordinator's share of the nominal resource, and keeps it a moment.
"""

from __future__ import annotations

import asyncio
import os
import threading

import ray

from paxos_ray.transport.ray_calls import as_remote, create_named, find_named
from paxos_ray.transport.ray_internals import NOMINAL_RESOURCE, reserved_by_actors
from paxos_ray.transport.scheduling import LEAST_AMOUNT, pinned_to
from paxos_ray.wire.settings import namespace

OCCUPIED_S = 3.0
"""For how long the placeholder runs. Ray chooses a node at once when an actor has ended."""

QUEUED_AFTER_S = 0.5
"""The time for the placeholder's request to reach the slow node, which Ray does not confirm."""

_NAME = "placeholder"


class Placeholder:
    """An actor that only takes room, and ends by itself."""

    def __init__(self) -> None:
        threading.Timer(OCCUPIED_S, os._exit, (0,)).start()


async def occupy_after_exit(island: str, node: str) -> None:
    """Leave no room on this node when the calling actor has ended. Raises the errors of Ray."""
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
    """End the placeholder, if there is one. It waits for ever if another actor has come first."""
    if (placeholder := find_named(_NAME, island)) is not None:
        ray.kill(placeholder)
