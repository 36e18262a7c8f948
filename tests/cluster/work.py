"""Functions that the tests run in clients on the machines, through `Client.call`."""

import os
import socket
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

import ray
from ray.core.generated import autoscaler_pb2
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import paxos_ray
from paxos_ray import IslandEvent, IslandStatus, StoredIsland
from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.requests import ReportDeputy
from paxos_ray.wire.settings import DEPUTY
from tests.island.load import Load
from tests.remote_clients.orders import Order
from tests.support import soon
from tests.support.soon import SOON_S, is_whole, until

_sockets: dict[int, socket.socket] = {}


def listen(port: int) -> None:
    """Receive datagrams on that port from now on."""
    _sockets[port] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    _sockets[port].bind(("", port))
    _sockets[port].settimeout(60.0)


def hear(port: int) -> str:
    """Wait for the next datagram on the port and return its contents."""
    return _sockets[port].recv(100).decode()


def say(address: str, port: int, what: str) -> None:
    """Send a datagram, which may get lost."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(what.encode(), (address, port))


# -- islands --------------------------------------------------------------------------------------


def launch(name: str, citizens: int, **options: Any) -> IslandStatus:
    """Launch an island, and return its status. Warnings are not errors in this process."""
    return paxos_ray.launch(name, citizens, progress=False, **options).status()


def launch_stored(name: str, citizens: int, storage: str) -> IslandStatus:
    """Launch an island that is stored in the given directory on its nodes."""
    return launch(name, citizens, storage=storage)


def deploy_orders(name: str) -> None:
    """Deploy the class of the tests of clients as the group "orders"."""
    paxos_ray.attach(name).actors("orders", Order)


def stored(name: str, storage: str) -> list[StoredIsland]:
    """Return what the nodes have stored for the island."""
    return paxos_ray.stored_islands(storage, name)


def erase(name: str, storage: str) -> StoredIsland:
    """Delete a stored island."""
    return paxos_ray.erase(name, storage)


def status(name: str, digests: bool = False) -> IslandStatus:
    """Return the island's status."""
    return paxos_ray.attach(name).status(digests=digests, timeout_s=SOON_S)


def events(name: str, kind: str) -> list[IslandEvent]:
    """Return the island's events of one kind."""
    return [event for event in paxos_ray.attach(name).events() if event.kind == kind]


def scale(name: str, citizens: int) -> None:
    """Scale the island to the given number of citizens."""
    paxos_ray.attach(name).scale(citizens, progress=False)


def shutdown(name: str) -> None:
    """Shut down the island."""
    paxos_ray.attach(name).shutdown()


def retire(name: str, object: str) -> None:
    """Delete an object from the island."""
    paxos_ray.attach(name).retire(object)


def await_status(
    name: str, condition: Callable[..., bool] | None = None, *arguments: Any
) -> IslandStatus:
    """Wait for a healthy status that satisfies `condition(status, *arguments)`, and return it.

    Healthy means that the island has its target shape and all citizens respond.
    """
    return soon.await_status(
        paxos_ray.attach(name),
        lambda seen: is_whole(seen) and (condition is None or condition(seen, *arguments)),
    )


def without(seen: IslandStatus, id: str) -> bool:
    """Return whether the citizen has left the island."""
    return id not in [citizen.id for citizen in seen.citizens]


def loads(seen: IslandStatus) -> list[int]:
    """Return the number of citizens on each node, in descending order."""
    return sorted((len(node.citizens) for node in seen.nodes), reverse=True)


def is_spread(seen: IslandStatus, nodes: int) -> bool:
    """Return whether `nodes` nodes have one citizen each and all nodes are alive."""
    return loads(seen)[:nodes] == [1] * nodes and all(node.alive for node in seen.nodes)


def machine_of(seen: IslandStatus, id: str) -> int:
    """Return the machine that a citizen is on."""
    (citizen,) = [each for each in seen.citizens if each.id == id]
    assert citizen.address is not None
    return int(citizen.address.split(".")[2]) - 1


def avoids(seen: IslandStatus, machine: int) -> bool:
    """Return whether no citizen is on the given machine."""
    return all(machine_of(seen, citizen.id) != machine for citizen in seen.citizens)


def coordinator_machine(seen: IslandStatus) -> int:
    """Return the machine that the coordinator is on."""
    (node,) = [node for node in seen.nodes if node.coordinator]
    return int(node.address.split(".")[2]) - 1


def voter_machines(seen: IslandStatus) -> list[int]:
    """Return the machine of each responding voter."""
    voters = (each for each in seen.citizens if each.seat != "constituent" and each.alive)
    return [machine_of(seen, voter.id) for voter in voters]


def government_number(name: str) -> int:
    """Return the number of the current government."""
    return paxos_ray.attach(name).government().number


def await_deputy(name: str, deputy_name: str = DEPUTY) -> None:
    """Wait until this process knows a deputy that knows all citizens."""
    island = paxos_ray.attach(name)
    ids = set(island.government().citizens)
    link: Any = island._client.link

    def knows_all() -> bool:
        deputy = link.failover.deputies.get(deputy_name)
        if deputy is not None:
            with suppress(ProcessEnded):  # it is moving to a better node
                return ids <= set(deputy.request(ReportDeputy()).get(SOON_S).citizens)
        link.failover.look_for_deputy()
        return False

    until(knows_all)


def homes(name: str) -> dict[str, str]:
    """Map the name of each of the island's running actors to its node, excluding step actors."""
    records = {
        key: ray._private.state.actors(actor_id(each)) for key, each in actors_of(name).items()
    }
    return {
        key: record["Address"]["NodeID"]
        for key, record in records.items()
        if record["State"] == "ALIVE" and not key.startswith("step/")
    }


def drain(node: str, notice_s: float) -> None:
    """Ask Ray to drain a node, as it does before a spot instance is preempted."""
    deadline_ms = int(1000 * (time.time() + notice_s))
    worker: Any = ray._private.worker.global_worker
    messages: Any = autoscaler_pb2
    reason = messages.DRAIN_NODE_REASON_PREEMPTION
    is_accepted, why = worker.gcs_client.drain_node(node, reason, "test", deadline_ms)
    assert is_accepted, why


def occupy(node: str) -> None:
    """Keep a node busy until it stops. Ray would stop a drained node as soon as it is idle."""

    class Occupant:
        pass

    remote: Any = ray.remote(Occupant)
    affinity = NodeAffinitySchedulingStrategy(node, soft=False)
    options = {"num_cpus": 0.01, "scheduling_strategy": affinity, "lifetime": "detached"}
    occupant = remote.options(**options).remote()
    ray.get(occupant.__ray_ready__.remote())


# -- load in the background -----------------------------------------------------------------------

_loads: dict[str, tuple[ExitStack, Load]] = {}


def begin_load(name: str) -> None:
    """Start incrementing a counter in the background, checking each result."""
    load = Load(paxos_ray.attach(name).counter(uuid.uuid4().hex))
    stack = ExitStack()
    stack.enter_context(load.under_way())
    _loads[name] = (stack, load)


def progress(name: str) -> None:
    """Wait until more increments are acknowledged."""
    _loads[name][1].progress()


def end_load(name: str) -> int:
    """Stop incrementing, check the counter's value and return the number of increments."""
    stack, load = _loads.pop(name)
    stack.close()
    return load.acknowledged


def increment(name: str, counter: str, timeout_s: float | None = SOON_S) -> int:
    """Increment a counter by one and return its new value."""
    return paxos_ray.attach(name).counter(counter).increment(1, timeout_s=timeout_s)


def value(name: str, counter: str, timeout_s: float | None = SOON_S) -> int:
    """Return a counter's value."""
    return paxos_ray.attach(name).counter(counter).value(timeout_s=timeout_s)


# -- durable actors -------------------------------------------------------------------------------


class Ticker:
    """Counts its timer's ticks and records which process ran each one."""

    def __init__(self) -> None:
        self.pids: list[int] = []

    def start(self) -> None:
        paxos_ray.context().every(200, self.tick)

    def tick(self) -> None:
        self.pids.append(os.getpid())
        here = paxos_ray.context()
        here.island.counter(f"ticks of {here.key}").increment.send(1)

    @paxos_ray.query
    def ticks(self) -> list[int]:
        return self.pids


TICKERS = range(12)


def start_tickers(name: str, hosts: int) -> None:
    """Deploy durable actors, each with a repeating timer."""
    tickers = paxos_ray.attach(name).actors("tickers", Ticker, hosts=hosts, progress=False)
    for key in TICKERS:
        tickers[key].start(timeout_s=SOON_S)


def await_hosts(name: str, without: int | None = None) -> dict[int, int]:
    """Wait until all ticker hosts are serving and none is on the node given by `without`.

    Return a mapping from each host's PID to its node.
    """
    tickers = paxos_ray.attach(name).actors("tickers")

    def homes() -> dict[int, int]:
        seen = tickers.status()
        nodes = {n["NodeID"]: int(n["NodeManagerAddress"].split(".")[2]) - 1 for n in ray.nodes()}
        found = {h.pid or 0: nodes[h.node_id] for h in seen.hosts} if seen.settled else {}
        return {} if without in found.values() else found

    found: dict[int, int] = until(homes)
    return found


def await_ticks(name: str) -> set[int]:
    """Wait until every ticker's timer fires again, without calling the tickers.

    Return the PIDs of the processes that ran their latest ticks.
    """
    island = paxos_ray.attach(name)
    counters = [f"ticks of {key}" for key in TICKERS]
    before = island.values(counters)
    until(lambda: all(count > before[key] + 1 for key, count in island.values(counters).items()))
    processes = set()
    for key, counter in zip(TICKERS, counters, strict=True):
        least = island.counter(counter).value()
        pids = island.actors("tickers")[key].ticks(timeout_s=SOON_S)
        assert least <= len(pids) <= island.counter(counter).value(), "each tick counts once"
        processes.add(pids[-1])
    return processes


# -- conditions -----------------------------------------------------------------------------------


def digests(name: str) -> set[str | None]:
    """Return the distinct digests of the citizens' settled states: just one if all agree."""
    return {c.digest for c in paxos_ray.attach(name).settled(timeout_s=SOON_S).citizens}


def is_near(seen: IslandStatus) -> bool:
    """Return whether the leader is on the coordinator's node."""
    return seen.leader is not None and seen.leader.node_id == seen.coordinator.node_id


def is_settled(seen: IslandStatus, nodes: int) -> bool:
    """Return whether citizens span `nodes` nodes and the leader shares the coordinator's node."""
    return is_spread(seen, nodes) and is_near(seen)


def is_led_by_another(seen: IslandStatus, leader: str) -> bool:
    """Return whether the island has a leader other than `leader`."""
    return seen.leader is not None and seen.leader.id != leader


def is_coordinated_by_another(seen: IslandStatus, pid: int) -> bool:
    """Return whether the coordinator's PID differs from `pid`."""
    return seen.coordinator.pid != pid
