"""Ray options for starting a long-lived island process on a chosen node."""

from typing import Any

from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.transport.ray_internals import NOMINAL_RESOURCE, spilling_affinity

LEAST_AMOUNT = 0.0001  # the smallest resource amount that Ray can represent


def reserving(cpus: float) -> dict[str, Any]:
    """Return the options for an actor that reserves `cpus` CPUs, possibly zero.

    Ray places an actor that requests no resources on a random node, whichever node it specifies.
    Such an actor therefore requests a resource that every node has and no other work needs.
    """
    resources = {} if cpus else {NOMINAL_RESOURCE: LEAST_AMOUNT}
    return {"num_cpus": cpus, "resources": resources}


def preferring(node: str | None) -> dict[str, Any]:
    """Return the options for an actor that prefers `node`.

    Ray uses another node if this one is gone, draining or full, including when it restarts the
    actor. If `node` is None, Ray chooses.
    """
    return {"scheduling_strategy": "DEFAULT" if node is None else spilling_affinity(node)}


def pinned_to(node: str) -> dict[str, Any]:
    """Return the options for an actor or task that can run only on `node`."""
    return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False)}
