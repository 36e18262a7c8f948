"""Keeps track of the cluster's nodes, chooses the node for each citizen, and limits how fast lost
citizens are replaced.

Citizens are spread evenly: a node gets a second one only when each node has one. Among nodes with
equally many citizens, these rules decide, in this order: avoid nodes where citizens have died
recently; prefer the node of the coordinator, so that a citizen there can lead (see
`leader_placement`); prefer the zone with the fewest citizens.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any
from zlib import crc32

import ray
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.retry import Backoff
from paxos_ray.transport.ray_internals import draining_nodes
from paxos_ray.wire.errors import ClusterTooSmall
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import DEFAULT_CPUS

log = logging.getLogger("paxos_ray")

REFRESH_INTERVAL_S = 1.0
MIN_NODE_AGE_S = 10.0
"""How long a node must have been alive before citizens move to it. So they do not move to unstable
nodes."""

SHUN_S = 5.0
"""How long a node is avoided after a citizen has died there. Each further death doubles the
time."""

MAX_SHUN_S = 300.0
_SHUN = Backoff(SHUN_S, MAX_SHUN_S)

CONFIRMED_S = 3.0
"""For how long Ray's last list of nodes counts as recent."""

ZONE = "ray.io/availability-zone"
"""Ray's label for the zone of a node. Ray sets it from the environment variable `RAY_NODE_ZONE`."""


def living_nodes() -> list[Node]:
    """All nodes that are alive according to Ray. Ray Client cannot tell which are `draining`; only
    the coordinator needs that."""
    listed: list[dict[str, Any]] = ray.nodes()
    leaving = draining_nodes()
    nodes = [
        Node(
            id=str(node["NodeID"]),
            address=str(node["NodeManagerAddress"]),
            zone=str(node.get("Labels", {}).get(ZONE, "")),
            cpus=float(node["Resources"].get("CPU", 0.0)),
            draining=node["NodeID"] in leaving,
        )
        for node in listed
        if node["Alive"]
    ]
    return sorted(nodes)


def nodes_with_cpus(num_cpus: float) -> list[Node]:
    """The living nodes that have at least `num_cpus` CPUs, used or free."""
    return [node for node in living_nodes() if node.holds(num_cpus)]


def default_share() -> float:
    """The CPUs that a citizen reserves by default: 0 on a cluster of one node, else
    `DEFAULT_CPUS`."""
    return DEFAULT_CPUS if len(living_nodes()) > 1 else 0.0


def check_size(citizens: int, num_cpus: float) -> None:
    """Raise `ClusterTooSmall` if the cluster could not hold this many citizens even when empty."""
    nodes = living_nodes()
    places = sum(int(n.cpus / num_cpus + 1e-9) if num_cpus else citizens for n in nodes)
    if places < citizens:
        total = sum(node.cpus for node in nodes)
        raise ClusterTooSmall(
            f"{citizens} citizens with {num_cpus:g} CPUs each do not fit on this cluster: it has "
            f"{len(nodes)} nodes with {total:g} CPUs, room for {places}. Use fewer citizens or a "
            "smaller num_cpus"
        )


def strategy(node: str | None) -> Any:
    """Ray's scheduling strategy for `node`. If it has no room or is gone, Ray chooses another
    node. Never None, see `as_remote`."""
    return "DEFAULT" if node is None else NodeAffinitySchedulingStrategy(node, soft=True)


def order(nodes: Iterable[Node], island: str) -> list[Node]:
    """The nodes in an order that depends on the island. Of equally good nodes the first is chosen,
    so different islands choose different ones."""
    return sorted(nodes, key=lambda node: (crc32(f"{island}/{node.id}".encode()), node.id))


def choose(
    nodes: Sequence[Node],
    occupied: Iterable[str],
    coordinator: str | None = None,
    shunned: Collection[str] = (),
) -> str | None:
    """The id of the node for the next citizen; None if there are fewer than two nodes.

    `occupied` has the node of each present citizen, `coordinator` is the node of the coordinator,
    and `shunned` are nodes to avoid.
    """
    if len(nodes) < 2:
        return None
    load = Counter(occupied)
    zones = _zones(nodes, load)

    def rank(node: Node) -> tuple[int, bool, bool, int]:
        return load[node.id], node.id in shunned, node.id != coordinator, zones[node.zone]

    return min(nodes, key=rank).id


def relay_node(nodes: Sequence[Node], occupied: Iterable[str], other: str | None) -> str | None:
    """The node for a coordinator or its deputy; None if there are fewer than two nodes. `other` is
    the node of the other one of them."""
    load = Counter(occupied)
    if len(nodes) < 2:
        return None
    # Of equally good nodes the last, since citizens take the first.
    return min(reversed(nodes), key=lambda node: (node.id == other, load[node.id])).id


def survives_node_loss(citizens: int, nodes: int) -> bool:
    """Whether the voters on the other nodes are still a majority after the loss of any one node.
    `citizens` is the number of voters, spread evenly over `nodes` nodes."""
    return citizens + -citizens // nodes > citizens // 2


def for_coordinator(island: str, num_cpus: float) -> str | None:
    """The node for the coordinator of a new island: with room for a citizen beside it, if there is
    such a node."""
    nodes = nodes_with_cpus(num_cpus + min(num_cpus, DEFAULT_CPUS)) or nodes_with_cpus(num_cpus)
    return relay_node(order(nodes, island), (), None)


def move(
    nodes: Sequence[Node],
    homes: Mapping[str, str],
    coordinator: str | None = None,
    shunned: Collection[str] = (),
    leaving: Collection[str] = (),
) -> str | None:
    """The id of a citizen that should move to another node; None if all are well placed.

    `homes` has the node of each citizen, beginning with the citizens that should rather stay. Those
    on nodes that are `leaving` move first, if there is any other node.

    Any other citizen stays if its node is not in `nodes`. It moves only to the node that `choose`
    would give it, and only if that is better by the same rules. So it does not move back later.
    Nodes in `shunned` are avoided.
    """
    evicted = [id for id in reversed(list(homes)) if homes[id] in leaving]
    if evicted and nodes:
        return evicted[0]
    load = Counter(homes.values())
    known = {node.id: node for node in nodes}
    targets = [node for node in nodes if node.id not in shunned]
    if not targets:
        return None
    movable = [id for id in reversed(list(homes)) if homes[id] in known]
    for id in sorted(movable, key=lambda id: -load[homes[id]]):
        others = Counter(home for other, home in homes.items() if other != id)
        zones = _zones(nodes, others)

        def rank(
            node: Node, others: Counter[str] = others, zones: Counter[str] = zones
        ) -> tuple[int, bool, int]:
            return others[node.id], node.id != coordinator, zones[node.zone]

        if min(map(rank, targets)) < rank(known[homes[id]]):
            return id
    return None


def surplus(homes: Mapping[str, str]) -> str:
    """The citizen to remove from an island that shrinks: the last one on the fullest node."""
    load = Counter(homes.values())
    return max(reversed(list(homes)), key=lambda id: load[homes[id]])


def _zones(nodes: Iterable[Node], load: Mapping[str, int]) -> Counter[str]:
    zones: Counter[str] = Counter()
    for node in nodes:
        zones[node.zone] += load.get(node.id, 0)
    return zones


class RateLimit:
    """A token bucket that limits the number of launches: first as many as `refill` allows, then one
    per `interval_s`."""

    def __init__(self, interval_s: float, clock: Callable[[], float]) -> None:
        self._interval_s = interval_s
        self._clock = clock
        self._capacity = self._tokens = 0.0
        self._updated_at = clock()

    def refill(self, capacity: int) -> None:
        """Allow up to `capacity` launches at once from now on."""
        self._capacity = self._tokens = float(capacity)

    def take(self, wanted: int) -> int:
        """How many of the `wanted` launches are allowed now. They count as made."""
        now = self._clock()
        self._tokens = min(
            self._capacity, self._tokens + (now - self._updated_at) / self._interval_s
        )
        self._updated_at = now
        granted = min(wanted, int(self._tokens))
        self._tokens -= granted
        return granted


class Nodes:
    """The nodes of the cluster, as of the last `refresh`. `all` are those alive, `eligible` those
    that can hold a citizen and are not being drained, and `here` is the node of this process."""

    def __init__(self, island: str, num_cpus: float, clock: Callable[[], float]) -> None:
        self.here = str(ray.get_runtime_context().get_node_id())
        self.eligible: list[Node] = []
        self.all: list[Node] = []
        self._island = island
        self._num_cpus = num_cpus
        self._clock = clock
        self._seen_at = float("-inf")  # when Ray last listed the nodes
        self._since: dict[str, float] = {}  # node -> when it appeared; -inf for those at the start
        self._deaths: dict[str, deque[float]] = {}

    async def run(self) -> None:
        """Run for ever: call `refresh` regularly."""
        while True:
            await self.refresh()
            await asyncio.sleep(REFRESH_INTERVAL_S)

    async def refresh(self) -> None:
        """Ask Ray which nodes are alive. If Ray does not answer, the old list stays."""
        try:
            self.update(await asyncio.to_thread(living_nodes))
        except (RayError, OSError, RuntimeError) as error:
            log.warning("island %s: Ray does not list its nodes: %s", self._island, error)

    def update(self, nodes: list[Node]) -> None:
        """Note that these nodes are alive now, and no others."""
        now = float("-inf") if not self.all else self._clock()
        self._seen_at = self._clock()
        self._since = {node.id: self._since.get(node.id, now) for node in nodes}
        self.all = nodes
        beside = min(self._num_cpus, DEFAULT_CPUS)  # for the coordinator
        staying = [node for node in nodes if not node.draining]
        eligible = [n for n in staying if n.holds(self._num_cpus + beside * (n.id == self.here))]
        self.eligible = order(eligible, self._island)

    @property
    def confirmed(self) -> bool:
        """Whether Ray has just listed the node of this process. Otherwise Ray may have given it up,
        and have started another coordinator elsewhere."""
        recent = self._clock() - self._seen_at < CONFIRMED_S
        return recent and any(node.id == self.here for node in self.all)

    def note_death(self, node: str) -> None:
        """Note that a citizen was lost on this node."""
        self._deaths.setdefault(node, deque(maxlen=8)).append(self._clock())

    def shunned(self) -> list[str]:
        """The nodes to avoid, because citizens have died there recently. On the node of this
        process, which is alive, one death does not count."""
        now = self._clock()
        shunned = []
        for node, deaths in list(self._deaths.items()):
            while deaths and now - deaths[0] > MAX_SHUN_S:
                deaths.popleft()
            counted = len(deaths) - (node == self.here)
            if not deaths:
                del self._deaths[node]
            elif counted and now - deaths[-1] < _SHUN.delay_s(counted - 1):
                shunned.append(node)
        return shunned

    def choose(self, occupied: list[str]) -> str | None:
        """The node for the next citizen, given the nodes that the present ones have `occupied`."""
        return choose(self.eligible, occupied, self.here, self.shunned())

    def relay_node(self, occupied: list[str]) -> str | None:
        """The node for the deputy of this process, given the nodes of the citizens."""
        return relay_node(self.eligible, occupied, self.here)

    def move(self, homes: Mapping[str, str]) -> str | None:
        """The id of a citizen that should move, if any. Nodes that are younger than
        `MIN_NODE_AGE_S` are avoided."""
        now = self._clock()
        new = [node for node, since in self._since.items() if now - since < MIN_NODE_AGE_S]
        leaving = [node.id for node in self.all if node.draining]
        return move(self.eligible, homes, self.here, [*new, *self.shunned()], leaving)
