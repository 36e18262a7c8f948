"""Converts a group's `ray_options` into host requirements and Ray scheduling options."""

from collections.abc import Mapping
from typing import Any

from paxos_ray.coordinator.membership.nodes import Nodes, avoiding
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.durable.workflows.attempts.step_orders import resources_in
from paxos_ray.transport.scheduling import preferring, reserving
from paxos_ray.wire.settings import Settings

_RESOURCES = {"num_cpus", "num_gpus", "memory", "resources", "accelerator_type", "label_selector"}
_ACCELERATOR_TYPE_AMOUNT = 0.001  # the amount that Ray reserves for `accelerator_type`


def host_needs(options: Mapping[str, Any], settings: Settings) -> Needs:
    """Return the requirements of a host with these `ray_options`."""
    reserved = {name: amount for name, amount in resources_in(options).items() if amount}
    if kind := options.get("accelerator_type"):
        reserved[f"accelerator_type:{kind}"] = _ACCELERATOR_TYPE_AMOUNT
    selector = settings.label_selector
    if not _RESOURCES.isdisjoint(options):
        selector = tuple((options.get("label_selector") or {}).items())
    node_cpus = settings.relay_cpus if options.get("num_cpus") is None else 0.0
    return Needs(node_cpus, selector, reserved)


def has_own_strategy(options: Mapping[str, Any]) -> bool:
    """Return whether `ray_options` sets a scheduling strategy, overriding the island's choice."""
    return options.get("scheduling_strategy") is not None


def scheduled(
    options: Mapping[str, Any], needs: Needs, node: str | None, nodes: Nodes
) -> dict[str, Any]:
    """Return a host's full `ray_options` for running on `node`. With None, Ray picks the node."""
    given = {name: value for name, value in options.items() if value is not None}
    if hasattr(given.get("scheduling_strategy"), "placement_group"):
        return {"num_cpus": needs.node_cpus, **given}  # a bundle has only what it declares
    if needs.reserved:
        given.setdefault("num_cpus", 0)
    else:
        # If no node is eligible, request the CPUs that a node must have so that the autoscaler adds
        # one.
        given |= reserving(0 if needs.eligible(nodes.all) else needs.node_cpus)
    unfit = [each for each in nodes.all if not each.holds(needs.node_cpus)]
    given["label_selector"] = {**avoiding(unfit, nodes.all), **dict(needs.selector)}
    strategy = {"scheduling_strategy": "SPREAD"} if node is None else preferring(node)
    return {**strategy, **given}
