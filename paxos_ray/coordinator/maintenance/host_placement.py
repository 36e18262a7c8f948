"""Places durable actor hosts on nodes, makes room for new ones, and moves misplaced ones.

A group's `ray_options` are converted into host requirements and Ray scheduling options. An old host
may have to stop to free resources for a new one.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.nodes import Nodes, avoiding
from paxos_ray.coordinator.membership.placement import Needs, covers
from paxos_ray.durable.workflows.attempts.step_orders import resources_in
from paxos_ray.machines.actors.calls import Store, StoreCall, change_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.transport.ray_internals import actor_record, resource_usage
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


async def host_in_the_way(new: Any, old: Mapping[str, Any]) -> str | None:
    """Return the ID of the first actor in `old` whose resources would let `new` start.

    Returns None if the new actor is just slow to start or would not fit anyway.
    """
    record, usage = await actor_record(new), await asyncio.to_thread(resource_usage)
    needed = record.resources
    if record.address is not None or needed not in usage.queued:
        return None
    for id, actor in old.items():
        holder = await actor_record(actor)
        free = usage.free.get(holder.node)
        if free is None or covers(free, needed):
            continue
        freed = {name: free.get(name, 0.0) + holder.resources.get(name, 0.0) for name in needed}
        if covers(freed, needed):
            return id
    return None


def suitable_nodes(membership: Membership) -> placement.Suitable:
    """Return the rule that selects the best nodes for a host."""
    return partial(placement.for_host, citizens=membership.homes())


class HostMoves:
    """Moves durable actor hosts off nodes that are draining or worse than others.

    It dismisses them, and their stores then replace them. `ask` calls a store.
    """

    def __init__(
        self, membership: Membership, ask: Callable[[StoreCall[Any]], Awaitable[Any]]
    ) -> None:
        self._membership = membership
        self._nodes = membership.nodes
        self._ask = ask
        self._tried_moves: dict[str, tuple[int, set[str]]] = {}  # each group's last attempt

    def forget(self, name: str) -> None:
        """Forget a group that no longer exists."""
        self._tried_moves.pop(name, None)

    async def dismiss_misplaced(
        self, groups: dict[str, Summary], needs: Mapping[str, placement.Needs]
    ) -> None:
        """Dismiss the hosts that should move. `needs` covers the groups that the island places."""
        draining = {node.id for node in self._nodes.all if node.draining}
        for name, group in groups.items():
            with contextlib.suppress(Exception):  # the next poll tries again
                ids = [host.id for host in hosts_in(group) if host.node in draining]
                if not set(ids) <= set(group.get("dismissed", ())):
                    await self._ask(change_of(name, Store.dismiss, ids))
                elif not ids and name in needs and group["settled"]:
                    await self._move_to_better_node(name, group, needs[name])

    async def _move_to_better_node(self, name: str, group: Summary, needs: placement.Needs) -> None:
        """Dismiss a single host that has a better node, since that node may fit only one.

        Ray may find that the host does not fit after all, for example when two GPUs are each half
        free. A move that changed nothing is therefore not retried until other nodes have capacity.
        """
        nodes = self._nodes
        hosts = hosts_in(group)
        suitable = suitable_nodes(self._membership)
        bad = {
            home for home in {h.node for h in hosts} if nodes.should_leave(home, needs, suitable)
        }
        misplaced = [host for host in hosts if host.node in bad]
        if not misplaced:
            self._tried_moves.pop(name, None)
            return
        move = len(misplaced), {node.id for node in suitable(nodes.targets(needs))}
        if self._tried_moves.get(name) != move:
            await self._ask(change_of(name, Store.dismiss, [misplaced[0].id]))
            self._tried_moves[name] = move
