"""The options with which Ray starts a lasting process of an island on a chosen node."""

from __future__ import annotations

from typing import Any

from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.transport.ray_internals import NOMINAL_RESOURCE, spilling_affinity

LEAST_AMOUNT = 0.0001  # that Ray can count


def reserving(cpus: float) -> dict[str, Any]:
    """The options of an actor that reserves these CPUs, which may be none.

    Ray puts an actor that asks for nothing on a random node, whichever it names. So such an actor
    asks for a resource that all nodes have, and that no other work needs."""
    resources = {} if cpus else {NOMINAL_RESOURCE: LEAST_AMOUNT}
    return {"num_cpus": cpus, "resources": resources}


def preferring(node: str | None) -> dict[str, Any]:
    """The options of an actor for this node. Ray takes another one if it is gone, is being drained,
    or has no room, also when it restarts the actor. With None, Ray chooses."""
    return {"scheduling_strategy": "DEFAULT" if node is None else spilling_affinity(node)}


def pinned_to(node: str) -> dict[str, Any]:
    """The options of an actor or a task that can only run on this node."""
    return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False)}
