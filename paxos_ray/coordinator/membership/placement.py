"""Chooses the nodes for an island's processes. These functions are pure: `nodes` asks Ray.

Nodes have classes, see `NodeClass`. A lasting process keeps the autoscaler from releasing its node,
and ends with a spot node. So these rules hold:

1. New citizens are spread over the nodes, of whatever class. Any of them can get a vote.
   Only a majority on spot is avoided.
2. A successor takes the best class that keeps the citizens as far apart as they were.
3. Any other process takes the best class that it fits.
4. No process moves to a worse class by choice. It leaves for a better one that has room.

A head that is better than all workers does not attract the citizens that are spread over those.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple
from zlib import crc32

from paxos_ray.wire.labels import Selector, selects
from paxos_ray.wire.reports import Node, NodeClass
from paxos_ray.wire.settings import Settings

_PRECISION = 1e-4  # of Ray's amounts


class Needs(NamedTuple):
    """A process needs a node that has `node_cpus`, used or free, and labels that `selector`
    accepts. It takes the `reserved` resources there."""

    node_cpus: float = 0.0
    selector: Selector = ()
    reserved: Mapping[str, float] = {}

    @classmethod
    def of_citizen(cls, settings: Settings) -> Needs:
        """The needs of a citizen of an island with these settings."""
        reserved = {"CPU": settings.reserved_cpus} if settings.reserved_cpus else {}
        return cls(settings.num_cpus, settings.label_selector, reserved)

    def fits(self, node: Node) -> bool:
        """Whether the process could run on this node when it is empty."""
        return (
            node.holds(self.node_cpus)
            and selects(self.selector, node.labels)
            and covers({**node.resources, "CPU": node.cpus}, self.reserved)
        )

    def eligible(self, nodes: Iterable[Node]) -> list[Node]:
        """The nodes that the process fits, and that are not being drained."""
        return [node for node in nodes if self.fits(node) and not node.draining]

    def with_room(self, nodes: Iterable[Node]) -> list[Node]:
        """The eligible nodes on which the process could start at once."""
        return [node for node in self.eligible(nodes) if covers(node.free, self.reserved)]


def covers(offered: Mapping[str, float], needed: Mapping[str, float]) -> bool:
    """Whether at least the `needed` amount of each resource is `offered`."""
    return all(offered.get(name, 0.0) > amount - _PRECISION / 2 for name, amount in needed.items())


def order(nodes: Iterable[Node], island: str) -> list[Node]:
    """The nodes in an order that depends on the island. Of equally good nodes the first is chosen,
    so different islands choose different ones."""
    return sorted(nodes, key=lambda node: (crc32(f"{island}/{node.id}".encode()), node.id))


# -- the choice -------------------------------------------------------------------------------


class _Rank(NamedTuple):
    """The reasons against a node, the most important first."""

    crowding: int  # by how many its processes exceed those that the new one may share it with
    node_class: NodeClass
    load: int
    is_shunned: bool
    lacks_coordinator: bool  # a citizen beside the coordinator can lead, see `leader_placement`
    zone_load: int


def _ranking(
    nodes: Sequence[Node],
    occupied: Iterable[str],
    coordinator: str | None,
    shunned: Collection[str],
    may_share: int,
) -> Callable[[Node], _Rank]:
    load = Counter(occupied)
    zones: Counter[str] = Counter()
    for node in nodes:
        zones[node.zone] += load[node.id]
    classes = {node.id: node.node_class for node in nodes}
    best = best_class(nodes)
    used = [node.node_class for node in nodes if load[node.id] and not node.is_head]
    if used and all(node.is_head for node in best):
        classes |= {node.id: min(used) for node in best}
    return lambda node: _Rank(
        crowding=max(0, load[node.id] - may_share),
        node_class=classes[node.id],
        load=load[node.id],
        is_shunned=node.id in shunned,
        lacks_coordinator=node.id != coordinator,
        zone_load=zones[node.zone],
    )


def choose(
    nodes: Sequence[Node],
    occupied: Iterable[str],
    coordinator: str | None = None,
    shunned: Collection[str] = (),
    may_share: int = 0,
    among: Sequence[Node] | None = None,
) -> str | None:
    """The id of the node for a process; None if there is none.

    - `occupied` has the node of each other process of its kind.
    - `coordinator` is the node of the coordinator, if the process should be beside it.
    - `shunned` are nodes to avoid, if others are as good.
    - `may_share` is the number of those others with which it may share a node of a better class.
    - `among` are the nodes that it can take, by default all `nodes`.
    """
    rank = _ranking(nodes, occupied, coordinator, shunned, may_share)
    candidates = nodes if among is None else among
    best = min(candidates, key=lambda node: (rank(node), _is_busy(node)), default=None)
    return None if best is None else best.id


def _is_busy(node: Node) -> bool:
    """Whether other work has all CPUs of a node. A process that reserves none can still start
    there."""
    return node.free.get("CPU", 0.0) < _PRECISION


# -- citizens ---------------------------------------------------------------------------------


def for_new_citizen(nodes: Sequence[Node], occupied: Iterable[str], seats: int) -> Sequence[Node]:
    """The nodes that a citizen may take that replaces none: no spot nodes, if these would then have
    a majority of the `seats`, and the cluster has other workers."""
    spot = {node.id for node in nodes if node.is_spot}
    lasting = [node for node in nodes if not node.is_spot]
    is_minority = sum(home in spot for home in occupied) < seats // 2
    return nodes if is_minority or all(node.is_head for node in lasting) else lasting


def move(
    nodes: Sequence[Node],
    homes: Mapping[str, str],
    coordinator: str | None = None,
    targets: Sequence[Node] | None = None,
    leaving: Collection[str] = (),
) -> str | None:
    """The id of a citizen that should move to another node; None if all are well placed.

    `homes` has the node of each citizen, beginning with the citizens that should rather stay. Those
    on nodes that are `leaving` move first, if there is any other node.

    Any other citizen moves only if one of the `targets`, by default all `nodes`, is better than its
    own node by the ranking of `choose`. So it does not move back later.
    """
    evicted = [id for id in reversed(list(homes)) if homes[id] in leaving]
    if evicted and nodes:
        return evicted[0]
    known = {node.id: node for node in nodes}
    load = Counter(homes.values())
    movable = [id for id in reversed(list(homes)) if homes[id] in known]
    movable.sort(key=lambda id: (-known[homes[id]].node_class, -load[homes[id]]))
    for id in movable:
        others = [home for other, home in homes.items() if other != id]
        rank = _ranking(nodes, others, coordinator, (), others.count(homes[id]))
        present = rank(known[homes[id]])
        if any(rank(node) < present for node in (nodes if targets is None else targets)):
            return id
    return None


def surplus(nodes: Sequence[Node], homes: Mapping[str, str]) -> str:
    """The citizen to remove from an island that has too many: the last one on a node that is not
    among the eligible `nodes`, else on the fullest node, of the worst class."""
    load = Counter(homes.values())
    classes = {node.id: node.node_class for node in nodes}

    def badness(id: str) -> tuple[bool, int, NodeClass]:
        home = homes[id]
        return home not in classes, load[home], classes.get(home, NodeClass.PLAIN)

    return max(reversed(list(homes)), key=badness)


def survives_node_loss(voters: Collection[str]) -> bool:
    """Whether a majority is left after the loss of any one node. `voters` has the node of each."""
    return 2 * max(Counter(voters).values()) < len(voters)


def at_launch(nodes: Sequence[Node], seats: int, citizens: int | None = None) -> list[str]:
    """The nodes of the `citizens` of a new island, by default of as many as it has `seats`. The
    first of these nodes also gets the coordinator."""
    occupied: list[str] = []
    for _ in range(citizens or seats):
        coordinator = occupied[0] if occupied else None
        node = choose(nodes, occupied, coordinator, among=for_new_citizen(nodes, occupied, seats))
        occupied.append(node or "")
    return occupied


# -- other processes --------------------------------------------------------------------------

Suitable = Callable[[Sequence[Node]], list[Node]]
"""A function that returns the eligible nodes on which a process should run."""


def best_class(nodes: Sequence[Node]) -> list[Node]:
    """The nodes of the best class among these. They are the suitable ones for a coordinator."""
    best = min((node.node_class for node in nodes), default=None)
    return [node for node in nodes if node.node_class == best]


def for_deputy(nodes: Sequence[Node], citizens: Collection[str], coordinator: str) -> list[Node]:
    """The suitable nodes for a deputy. It must not be lost together with the `coordinator`. To be
    apart, it also takes a worse node, if one of the `citizens` keeps that running anyway."""
    best = best_class(nodes)
    with_citizens = [node for node in nodes if node.id in citizens]
    return best_class([n for n in (*best, *with_citizens) if n.id != coordinator]) or best


def for_host(nodes: Sequence[Node], citizens: Collection[str]) -> list[Node]:
    """The suitable nodes for a host. If no worker is as good as the head, they include the nodes of
    the `citizens`, so that not all hosts run on the head."""
    best = best_class(nodes)
    if not all(node.is_head for node in best):
        return best
    return [node for node in nodes if node in best or node.id in citizens]


def should_leave(
    home: str, nodes: Sequence[Node], targets: Sequence[Node], suitable: Suitable
) -> bool:
    """Whether a process on the node `home` should move. `nodes` are all its eligible nodes, and
    `targets` are those to which it may move by choice."""
    present = [node for node in nodes if node.id == home]
    if not present:
        return bool(nodes)
    return all(node.id != home for node in suitable([*present, *targets]))
