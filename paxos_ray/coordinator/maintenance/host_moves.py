"""Moves durable actor hosts off nodes that are draining or worse than others."""

import contextlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.machines.actors.calls import Store, StoreCall, change_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in


def suitable_nodes(membership: Membership) -> placement.Suitable:
    """Return the rule that selects the best nodes for a host."""
    return partial(placement.for_host, citizens=membership.homes())


class HostMoves:
    """Dismisses misplaced hosts, which their stores then replace. `ask` calls a store."""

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
                    await self._dismiss(name, ids)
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
            await self._dismiss(name, [misplaced[0].id])
            self._tried_moves[name] = move

    async def _dismiss(self, name: str, ids: list[str]) -> None:
        await self._ask(change_of(name, Store.dismiss, ids))
