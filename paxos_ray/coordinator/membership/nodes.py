"""Tracks the cluster's nodes and translates `placement` decisions into Ray options."""

import asyncio
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any

import ray
from ray.exceptions import RayError

from paxos_ray.client.event_loop import in_thread
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.placement import Needs, Suitable
from paxos_ray.retry import Backoff
from paxos_ray.system.logs import log
from paxos_ray.transport.ray_internals import (
    HEAD_RESOURCE,
    accelerator_names,
    draining_nodes,
    free_resources,
)
from paxos_ray.transport.scheduling import preferring, reserving
from paxos_ray.wire import labels
from paxos_ray.wire.errors import ClusterTooSmall
from paxos_ray.wire.labels import MARKET, NODE_GROUP, NODE_ID, SPOT, ZONE
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import DEFAULT_CPUS, Settings

REFRESH_INTERVAL_S = 1.0
MIN_NODE_AGE_S = 10.0
"""How long a node must be alive and have capacity before a process moves there voluntarily.

This keeps processes from moving to an unstable node or into the gap between two tasks.
"""

SHUN_S = 5.0
"""How long a node is avoided after a citizen dies there. Each additional death doubles it."""

MAX_SHUN_S = 300.0
_SHUN = Backoff(SHUN_S, MAX_SHUN_S)

_SLOW = Backoff(60.0, 3_600.0)
"""How long a node is avoided after a citizen was slow there. Each relapse doubles the time."""

CONFIRMED_S = 3.0
"""How long Ray's latest node list counts as fresh."""

HEAD_TIMEOUT_S = 5.0
"""How long Ray's head can leave a request for the node list unanswered before it counts as down."""

_MAX_LISTED = 10  # the most label values listed in an error


def living_nodes() -> list[Node]:
    """Return all nodes that Ray considers alive.

    Ray Client cannot determine the `draining` and `free` fields, but only the coordinator needs
    them.
    """
    listed: list[dict[str, Any]] = ray.nodes()
    leaving = draining_nodes()
    free = free_resources()
    return sorted(_node(record, leaving, free) for record in listed if record["Alive"])


def _node(
    record: Mapping[str, Any], leaving: Iterable[str], free: Mapping[str, Mapping[str, float]]
) -> Node:
    id, resources, node_labels = record["NodeID"], record["Resources"], record.get("Labels", {})
    return Node(
        id=str(id),
        address=str(record["NodeManagerAddress"]),
        zone=str(node_labels.get(ZONE, "")),
        cpus=float(resources.get("CPU", 0.0)),
        draining=id in leaving,
        is_spot=node_labels.get(MARKET, "").lower() == SPOT,
        has_accelerators=any(resources.get(name) for name in accelerator_names()),
        is_head=HEAD_RESOURCE in resources,
        labels=node_labels,
        resources=resources,
        free=free.get(id, resources),
    )


def lost_nodes() -> dict[str, int]:
    """Map each IP address with only dead Ray nodes to the port of one of those nodes."""
    listed: list[dict[str, Any]] = ray.nodes()
    living = {record["NodeManagerAddress"] for record in listed if record["Alive"]}
    ports = {record["NodeManagerAddress"]: record["NodeManagerPort"] for record in listed}
    return {ip: port for ip, port in ports.items() if ip not in living}


def fitting_nodes(needs: Needs) -> list[Node]:
    """Return the live nodes that, when empty, could run a process with these needs."""
    return [node for node in living_nodes() if needs.fits(node)]


def default_cpus() -> float:
    """Return the default `num_cpus` for a new island, which is 0 on a single-node cluster."""
    return DEFAULT_CPUS if len(living_nodes()) > 1 else 0.0


def check_size(citizens: int, settings: Settings) -> None:
    """Raise `ClusterTooSmall` if the cluster could not hold this many citizens even when empty."""
    living = living_nodes()
    nodes = [node for node in living if labels.selects(settings.label_selector, node.labels)]
    if not nodes:
        raise ClusterTooSmall(_describe_mismatch(settings.label_selector, living))
    cpus = settings.reserved_cpus
    fitting = filter(Needs.of_citizen(settings).fits, nodes)
    places = sum(int(node.cpus / cpus + 1e-9) if cpus else citizens for node in fitting)
    if places < citizens:
        total = sum(node.cpus for node in nodes)
        subject = "label_selector chooses" if settings.label_selector else "it has"
        raise ClusterTooSmall(
            f"{citizens} citizens with {settings.num_cpus:g} CPUs each do not fit on this cluster: "
            f"{subject} {len(nodes)} nodes with {total:g} CPUs, room for {places}. Use fewer "
            "citizens or a smaller num_cpus"
        )


def _describe_mismatch(selector: labels.Selector, nodes: Sequence[Node]) -> str:
    found = []
    for name, _ in selector:
        values = sorted({node.labels[name] for node in nodes if name in node.labels})
        listed = ", ".join(values[:_MAX_LISTED])
        found.append(f"the nodes have {name}={listed}" if values else f"no node has {name}")
    return (
        f"no node in this cluster matches label_selector={dict(selector)}: {'; '.join(found)}. "
        "Fix the selector, or add nodes with `ray start --labels`"
    )


# -- Ray options ------------------------------------------------------------------------------


def options_for(needs: Needs, node: str | None) -> dict[str, Any]:
    """Return Ray options that place a process on `node`, reserving nothing but CPUs.

    If `node` is None, the options request the CPUs that a node must have so that the autoscaler
    adds one.
    """
    cpus = needs.node_cpus if node is None else needs.reserved.get("CPU", 0.0)
    return {**reserving(cpus), **preferring(node), "label_selector": dict(needs.selector)}


def first_node(island: str, settings: Settings) -> str | None:
    """Choose the coordinator's node, and thus the leader's, for an island with no processes."""
    needs, nodes = Needs.of_citizen(settings), placement.order(living_nodes(), island)
    return placement.choose(needs.with_room(nodes) or needs.eligible(nodes), ())


def relay_options(settings: Settings, node: str | None, is_coordinator: bool) -> dict[str, Any]:
    """Return Ray options that place a coordinator or deputy on `node`.

    Ray reuses the options for every restart, and a coordinator can move only by restarting. A
    coordinator's options therefore also list the node classes in order of preference. Ray gives
    that list priority over the chosen node.
    """
    options = options_for(Needs(settings.relay_cpus, settings.label_selector), node)
    nodes = living_nodes()
    unfit = [each for each in nodes if not each.holds(settings.num_cpus)]
    with_accelerators = [each for each in nodes if each.has_accelerators]
    not_spot = {MARKET: f"!{SPOT}"}
    preferences = [
        {**avoiding([*unfit, *with_accelerators], nodes), **not_spot},
        {**avoiding(unfit, nodes), **not_spot},
        avoiding(unfit, nodes),
    ]
    *better, last = ({**each, **options["label_selector"]} for each in preferences)
    if not is_coordinator:
        return {**options, "label_selector": last}
    fallbacks = [{"label_selector": selector} for selector in (*better[1:], last)]
    return {**options, "label_selector": better[0], "fallback_strategy": fallbacks}


def avoiding(avoided: Sequence[Node], nodes: Sequence[Node]) -> dict[str, str]:
    """Return a label selector that excludes the `avoided` nodes and later ones in their groups."""
    selector = {}
    for name in (NODE_ID, NODE_GROUP):
        values = {node.labels.get(name, "") for node in avoided}
        values -= {node.labels.get(name, "") for node in nodes if node not in avoided}
        if valid := [value for value in values if labels.VALUE.fullmatch(value)]:
            selector[name] = labels.none_of(valid)
    return selector


# -- node history -----------------------------------------------------------------------------


class Nodes:
    """The cluster's nodes as of the last `refresh`.

    Attributes:
        all: The live nodes.
        eligible: The nodes that can run a citizen and are not being drained.
        here: This process's node.
    """

    def __init__(self, island: str, needs: Needs, clock: Callable[[], float]) -> None:
        self.here = str(ray.get_runtime_context().get_node_id())
        self.needs = needs
        """What a citizen requires of its node."""
        self.eligible: list[Node] = []
        self.all: list[Node] = []
        self._island = island
        self._clock = clock
        self._seen_at = float("-inf")  # when Ray last listed the nodes
        self._asked_at: float | None = None  # when it was first asked after that
        self._head_up_since: float | None = None
        self._lists: deque[tuple[float, dict[str, Node]]] = deque()  # timestamped recent node lists
        self._deaths: dict[str, deque[float]] = {}
        self._slow: dict[str, tuple[float, int]] = {}  # node -> (last slow at, relapse count)

    async def run(self, on_change: Callable[[], None]) -> None:
        """Call `refresh` periodically forever, and `on_change` when the eligible nodes change."""
        while True:
            before = [node.id for node in self.eligible]
            await self.refresh()
            if before != [node.id for node in self.eligible]:
                on_change()
            await asyncio.sleep(REFRESH_INTERVAL_S)

    async def refresh(self) -> None:
        """Ask Ray which nodes are alive. Keeps the old list if Ray does not respond."""
        if self._asked_at is None:
            self._asked_at = self._clock()
        try:
            # Waiting for a thread of the shared pool would look like an unresponsive head.
            self.update(await in_thread(living_nodes))
        except (RayError, OSError, RuntimeError) as error:
            log.warning("island %s: cannot list Ray's nodes: %s", self._island, error)

    def update(self, nodes: list[Node]) -> None:
        """Replace the list of live nodes."""
        now = self._seen_at = self._clock()
        if self._head_up_since is None or self.head_silent_s:
            self._head_up_since = now
        self._asked_at = None
        self.all = placement.order(nodes, self._island)
        self.eligible = self.needs.eligible(self.all)
        self._lists.append((now, {node.id: node for node in nodes}))
        while len(self._lists) > 1 and now - self._lists[1][0] >= MIN_NODE_AGE_S:
            self._lists.popleft()

    @property
    def confirmed(self) -> bool:
        """Whether Ray recently listed this process's node.

        If not, Ray may have declared the node dead and started another coordinator elsewhere.
        """
        recent = self._clock() - self._seen_at < CONFIRMED_S
        return recent and any(node.id == self.here for node in self.all)

    @property
    def head_silent_s(self) -> float:
        """How long Ray's head has not responded, or 0 if that is less than `HEAD_TIMEOUT_S`."""
        silent_s = 0.0 if self._asked_at is None else self._clock() - self._asked_at
        return silent_s if silent_s >= HEAD_TIMEOUT_S else 0.0

    @property
    def head_up_s(self) -> float:
        """How long Ray's head has been responding without an outage."""
        if self._head_up_since is None or self.head_silent_s:
            return 0.0
        return self._clock() - self._head_up_since

    def note_death(self, node: str) -> None:
        """Note that a citizen was lost on this node."""
        self._deaths.setdefault(node, deque(maxlen=8)).append(self._clock())

    def note_slow(self, node: str) -> None:
        """Note that a citizen on this node is slow now."""
        now = self._clock()
        self._slow = {
            id: each for id, each in self._slow.items() if now - each[0] < 2 * _SLOW.max_s
        }
        _, relapses = self._slow.get(node, (now, -1))
        self._slow[node] = now, relapses if node in self.slow() else relapses + 1

    def slow(self) -> list[str]:
        """Return the nodes where citizens were recently slow."""
        now = self._clock()
        known = self._slow.items()
        return [node for node, (at, relapses) in known if now - at < _SLOW.delay_s(relapses)]

    def shunned(self) -> list[str]:
        """Return the nodes to avoid because citizens recently died or were slow there.

        This process's own node is known to be alive, so one death there does not count.
        """
        now = self._clock()
        shunned = self.slow()
        for node, deaths in list(self._deaths.items()):
            while deaths and now - deaths[0] > MAX_SHUN_S:
                deaths.popleft()
            counted = len(deaths) - (node == self.here)
            if not deaths:
                del self._deaths[node]
            elif counted and now - deaths[-1] < _SHUN.delay_s(counted - 1):
                shunned.append(node)
        return shunned

    def targets(self, needs: Needs) -> list[Node]:
        """Return the nodes that a process may move to voluntarily. See `MIN_NODE_AGE_S`."""
        avoided = self.shunned()
        steady = {node.id for node in self.all if node.id not in avoided}
        for _, nodes in self._lists:
            steady &= {node.id for node in needs.with_room(nodes.values())}
        return [node for node in self.all if node.id in steady]

    def for_citizen(
        self, occupied: list[str], seats: int, may_share: int | None, without: Container[str] = ()
    ) -> str | None:
        """Choose the node for the next citizen.

        Args:
            occupied: The node of each current citizen.
            seats: The island's number of voters.
            may_share: None unless the citizen is a replacement. See `placement.choose`.
            without: Nodes to exclude.
        """
        allowed = [node for node in self.eligible if node.id not in without]
        among: Sequence[Node] = self.needs.with_room(allowed) or allowed
        if may_share is None:
            among = placement.for_new_citizen(among, occupied, seats)
        shunned = self.shunned()
        return placement.choose(self.eligible, occupied, self.here, shunned, may_share or 0, among)

    def move(
        self, homes: Mapping[str, str], without: Container[str] = (), seats: int | None = None
    ) -> str | None:
        """Return the ID of a citizen that should move to a node not in `without`, if any."""
        leaving = {node.id for node in self.all} - {node.id for node in self.eligible}
        targets = [node for node in self.targets(self.needs) if node.id not in without]
        return placement.move(self.eligible, homes, self.here, targets, leaving, seats)

    def choose(
        self,
        needs: Needs,
        suitable: Suitable,
        occupied: Iterable[str],
        without: Container[str] = (),
    ) -> str | None:
        """Choose the node for a host or relay. Returns None if no node has capacity.

        The nodes in `without` are excluded.
        """
        among = suitable(needs.with_room(node for node in self.all if node.id not in without))
        return placement.choose(self.all, occupied, None, self.shunned(), among=among)

    def should_leave(self, home: str, needs: Needs, suitable: Suitable) -> bool:
        """Return whether a host or relay on node `home` should move."""
        is_known = any(node.id == home for node in self.all)
        eligible = needs.eligible(self.all)
        return is_known and placement.should_leave(home, eligible, self.targets(needs), suitable)
