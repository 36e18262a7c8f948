"""Pure functions that choose nodes for an island's processes. The `nodes` module talks to Ray.

Nodes are ranked by class (see `NodeClass`). A long-lived process keeps the autoscaler from
releasing its node, and dies when a spot node is reclaimed. This leads to the following rules:

1. New citizens are spread across the nodes, regardless of class. Any of them can become a voter.
   Only a majority on spot nodes is avoided.
2. A replacement takes the best class that keeps the citizens as spread out as before.
3. Any other process takes the best class that it fits.
4. No process voluntarily moves to a worse class. It moves to a better one that has capacity.
5. No voluntary move or removal gathers a majority of the voters on one node. See `excess_voters`.

A head node that outranks all workers does not attract citizens that are spread across the workers.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple
from zlib import crc32

from paxos_ray.wire.labels import Selector, selects
from paxos_ray.wire.reports import Node, NodeClass
from paxos_ray.wire.settings import Settings

_PRECISION = 1e-4  # the precision of Ray's resource amounts


class Needs(NamedTuple):
    """What a process requires of its node.

    Attributes:
        node_cpus: The CPUs that the node must have, whether used or free.
        selector: A selector that the node's labels must match.
        reserved: The resources that the process reserves on the node.
    """

    node_cpus: float = 0.0
    selector: Selector = ()
    reserved: Mapping[str, float] = {}

    @classmethod
    def of_citizen(cls, settings: Settings) -> Needs:
        """Return the needs of a citizen on an island with these settings."""
        reserved = {"CPU": settings.reserved_cpus} if settings.reserved_cpus else {}
        return cls(settings.num_cpus, settings.label_selector, reserved)

    def fits(self, node: Node) -> bool:
        """Return whether the process could run on this node if the node were empty."""
        return (
            node.holds(self.node_cpus)
            and selects(self.selector, node.labels)
            and covers({**node.resources, "CPU": node.cpus}, self.reserved)
        )

    def eligible(self, nodes: Iterable[Node]) -> list[Node]:
        """Return the nodes that fit the process and are not being drained."""
        return [node for node in nodes if self.fits(node) and not node.draining]

    def with_room(self, nodes: Iterable[Node]) -> list[Node]:
        """Return the eligible nodes where the process could start immediately."""
        return [node for node in self.eligible(nodes) if covers(node.free, self.reserved)]

    def places(self, nodes: Iterable[Node], only_free: bool) -> int:
        """Count the processes that fit on these nodes. They must reserve some resource."""
        total = 0
        for node in self.eligible(nodes):
            offered = node.free if only_free else node.resources
            total += min(
                int((offered.get(name, 0.0) + _PRECISION / 2) / amount)
                for name, amount in self.reserved.items()
            )
        return total


def covers(offered: Mapping[str, float], needed: Mapping[str, float]) -> bool:
    """Return whether `offered` contains at least the `needed` amount of each resource."""
    return all(offered.get(name, 0.0) > amount - _PRECISION / 2 for name, amount in needed.items())


def order(nodes: Iterable[Node], island: str) -> list[Node]:
    """Sort the nodes in an island-specific order.

    Ties go to the first node, so different islands choose different nodes.
    """
    return sorted(nodes, key=lambda node: (crc32(f"{island}/{node.id}".encode()), node.id))


# -- choosing a node --------------------------------------------------------------------------


class _Rank(NamedTuple):
    """A node's drawbacks, most important first."""

    crowding: int  # how many more processes it has than the new one may share it with
    node_class: NodeClass
    load: int
    is_shunned: bool
    lacks_coordinator: bool  # a citizen on the coordinator's node can lead; see `relay_placement`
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
    """Return the ID of the best node for a process, or None if there is no candidate.

    Args:
        nodes: The nodes to rank.
        occupied: The node of each other process of the same kind.
        coordinator: The coordinator's node, if the process should run there.
        shunned: Nodes to avoid if others are equally good.
        may_share: How many processes of its kind it may share a node with to get a better class.
        among: The candidates. Defaults to all of `nodes`.
    """
    rank = _ranking(nodes, occupied, coordinator, shunned, may_share)
    candidates = nodes if among is None else among
    best = min(candidates, key=lambda node: (rank(node), _is_busy(node)), default=None)
    return None if best is None else best.id


def _is_busy(node: Node) -> bool:
    """Return whether all of a node's CPUs are in use.

    A process that reserves no CPUs can still start there.
    """
    return node.free.get("CPU", 0.0) < _PRECISION


# -- citizens ---------------------------------------------------------------------------------


def for_new_citizen(nodes: Sequence[Node], occupied: Iterable[str], seats: int) -> Sequence[Node]:
    """Return the candidate nodes for a citizen that is not a replacement.

    Excludes spot nodes if they would then hold a majority of the seats and the cluster has other
    workers.
    """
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
    seats: int | None = None,
) -> str | None:
    """Return the ID of a citizen that should move, or None if all are well placed.

    `homes` maps each citizen to its node, in order of seniority, and the first `seats` citizens
    vote (by default, all). Citizens on the nodes in `leaving` move first, if there is any other
    node.

    Any other citizen moves only if `choose` ranks one of the `targets` (by default, all of `nodes`)
    above its current node, so it will not move back later. Failing that, a voter on a node with a
    majority is replaced if its seat then passes to a citizen on another node.
    """
    evicted = [id for id in reversed(list(homes)) if homes[id] in leaving]
    if evicted and nodes:
        return evicted[0]
    known = {node.id: node for node in nodes}
    load = Counter(homes.values())
    movable = [id for id in reversed(list(homes)) if homes[id] in known]
    movable.sort(key=lambda id: (-known[homes[id]].node_class, -load[homes[id]]))
    targets, seats = nodes if targets is None else targets, seats or len(homes)
    excess = excess_voters(homes, seats)
    excess_without = {id: excess_voters(homes, seats, without=id) for id in movable}
    for id in movable:
        others = [home for other, home in homes.items() if other != id]
        rank = _ranking(nodes, others, coordinator, (), others.count(homes[id]))
        present = rank(known[homes[id]])
        if excess_without[id] <= excess and any(rank(node) < present for node in targets):
            return id
    if targets and len(homes) > seats:
        return next((id for id in movable if excess_without[id] < excess), None)
    return None


def surplus(
    nodes: Sequence[Node],
    homes: Mapping[str, str],
    keep: int,
    seats: int,
    coordinator: str | None = None,
    slow: Collection[str] = (),
    unready: Collection[str] = (),
) -> list[str]:
    """Return the citizens to remove so that `keep` remain, starting with the most dispensable.

    The first to go are `unready` or not on one of the eligible `nodes`. Next come those that could
    give their node a majority of the `seats`, and then the `slow` ones. The rest are ranked like
    new citizens, so those that stay have no reason to move. Ties favor the earlier in `homes`.
    """
    known = {node.id: node for node in nodes}
    unfit = {id for id, home in homes.items() if id in unready or home not in known}
    ranked: list[str] = []

    def drawbacks(id: str, load: Counter[str], rank: Callable[[Node], _Rank]) -> tuple[object, ...]:
        home = homes[id]
        excess = max(0, load[home] + 1 - max(1, seats // 2))
        return id in unfit, excess, id in slow, rank(known[home]) if home in known else ()

    while rest := [id for id in homes if id not in ranked]:
        occupied = [homes[id] for id in ranked]
        rank = _ranking(nodes, occupied, coordinator, (), 0)
        ranked.append(min(rest, key=partial(drawbacks, load=Counter(occupied), rank=rank)))

    def excess_with(order: list[str]) -> int:
        return excess_voters({id: homes[id] for id in homes if id in order[:keep]}, seats)

    # If not all citizens vote, a leaving voter's seat could pass to a node that has enough voters.
    by_seniority = sorted(homes, key=unfit.__contains__)
    return min(ranked, by_seniority, key=excess_with)[keep:][::-1]


def excess_voters(homes: Mapping[str, str], seats: int, without: str | None = None) -> int:
    """Return how many voters must leave the fullest node before it has no majority.

    `homes` maps each citizen to its node, in order of seniority. The first `seats` citizens vote,
    not counting the citizen `without`.
    """
    voters = [home for id, home in homes.items() if id != without][:seats]
    return max(0, max(Counter(voters).values(), default=0) - seats // 2)


def survives_node_loss(voters: Collection[str]) -> bool:
    """Return whether a majority survives losing any one node, given each voter's node."""
    return 2 * max(Counter(voters).values()) < len(voters)


def at_launch(nodes: Sequence[Node], seats: int, citizens: int | None = None) -> list[str]:
    """Return the node for each citizen of a new island.

    The number of `citizens` defaults to `seats`. The first node also runs the coordinator.
    """
    occupied: list[str] = []
    for _ in range(citizens or seats):
        coordinator = occupied[0] if occupied else None
        node = choose(nodes, occupied, coordinator, among=for_new_citizen(nodes, occupied, seats))
        occupied.append(node or "")
    return occupied


# -- other processes --------------------------------------------------------------------------

Suitable = Callable[[Sequence[Node]], list[Node]]
"""A function that filters the eligible nodes down to the ones that suit a process."""


def best_class(nodes: Sequence[Node]) -> list[Node]:
    """Return the nodes in the best available class, which are suitable for a coordinator."""
    best = min((node.node_class for node in nodes), default=None)
    return [node for node in nodes if node.node_class == best]


def for_deputy(
    nodes: Sequence[Node],
    citizens: Collection[str],
    relays: Collection[Node],
    voters: Collection[str] | None = None,
) -> list[Node]:
    """Return the suitable nodes for a deputy, given the nodes of the relays that outrank it.

    The deputy must not fail together with them. To avoid their nodes, it accepts a worse one if
    citizens keep that node running anyway. If the nodes of the `voters` are given, it prefers one
    of them, and then a zone with few relays.
    """
    best, taken = best_class(nodes), {node.id for node in relays}
    kept = [node for node in nodes if node in best or node.id in citizens]
    apart = best_class([node for node in kept if node.id not in taken])
    if voters is None or not apart:
        return apart or best
    zones = Counter(node.zone for node in relays)
    drawbacks = {node: (node.id not in voters, zones[node.zone]) for node in apart}
    fewest = min(drawbacks.values())
    return [node for node in apart if drawbacks[node] == fewest]


def needs_second_deputy(nodes: int, seats: int, lacks_relay: bool = False) -> bool:
    """Return whether an island with this many `seats` for voters needs a third relay.

    It does if it can survive the loss of two nodes, or if it `lacks_relay` because the other two
    cannot reach each other. `nodes` is the number of nodes that its citizens run on now. The
    government lists those that they joined on, which may belong to an earlier cluster.
    """
    return nodes > 1 if lacks_relay else seats >= 5 and nodes >= 3


def for_host(nodes: Sequence[Node], citizens: Collection[str]) -> list[Node]:
    """Return the suitable nodes for a host.

    If no worker is as good as the head node, includes the citizens' nodes so that the hosts do not
    all run on the head.
    """
    best = best_class(nodes)
    if not all(node.is_head for node in best):
        return best
    return [node for node in nodes if node in best or node.id in citizens]


def should_leave(
    home: str, nodes: Sequence[Node], targets: Sequence[Node], suitable: Suitable
) -> bool:
    """Return whether a process on node `home` should move.

    `nodes` lists all of its eligible nodes, and `targets` the ones that it may move to voluntarily.
    """
    present = [node for node in nodes if node.id == home]
    if not present:
        return bool(nodes)
    return all(node.id != home for node in suitable([*present, *targets]))
