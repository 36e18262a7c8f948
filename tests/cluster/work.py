"""Functions that the tests run in clients on the hosts, through `Client.call`."""

from __future__ import annotations

import socket
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import paxos_ray
from paxos_ray import IslandStatus, StoredIsland
from tests.island.test_survival import Load
from tests.support.soon import POLL_INTERVAL_S, SOON_S

_sockets: dict[int, socket.socket] = {}


def listen(port: int) -> None:
    """Receive datagrams on that port from now on."""
    _sockets[port] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    _sockets[port].bind(("", port))
    _sockets[port].settimeout(60.0)


def hear(port: int) -> str:
    """Wait for the next datagram on that port, and return its text."""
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
    """The same for an island that is stored in this directory of its nodes."""
    return launch(name, citizens, storage=storage)


def stored(name: str, storage: str) -> list[StoredIsland]:
    """What all nodes have stored of that island."""
    return paxos_ray.stored_islands(storage, name)


def erase(name: str, storage: str) -> StoredIsland:
    """Delete it."""
    return paxos_ray.erase(name, storage)


def status(name: str, digests: bool = False) -> IslandStatus:
    """The status of that island."""
    return paxos_ray.attach(name).status(digests=digests, timeout_s=SOON_S)


def scale(name: str, citizens: int) -> None:
    """Grow or shrink that island to `citizens` citizens."""
    paxos_ray.attach(name).scale(citizens, progress=False)


def shutdown(name: str) -> None:
    """Shut that island down."""
    paxos_ray.attach(name).shutdown()


def await_status(
    name: str, condition: Callable[..., bool] | None = None, *arguments: Any
) -> IslandStatus:
    """Wait until the island has its target shape, all citizens answer, and `condition(status,
    *arguments)` is true. Returns that status."""
    island = paxos_ray.attach(name)
    deadline = time.monotonic() + SOON_S
    while True:
        seen = island.status(timeout_s=SOON_S)
        if seen.shaped and all(citizen.alive for citizen in seen.citizens):
            if condition is None or condition(seen, *arguments):
                return seen
        if time.monotonic() > deadline:
            raise TimeoutError(str(seen))
        time.sleep(POLL_INTERVAL_S)


def without(seen: IslandStatus, id: str) -> bool:
    """Whether that citizen is no longer in the island."""
    return id not in [citizen.id for citizen in seen.citizens]


def loads(seen: IslandStatus) -> list[int]:
    """The number of citizens on each node, in descending order."""
    return sorted((len(node.citizens) for node in seen.nodes), reverse=True)


def is_spread(seen: IslandStatus, nodes: int) -> bool:
    """Whether `nodes` nodes have one citizen each, and all nodes are alive."""
    return loads(seen)[:nodes] == [1] * nodes and all(node.alive for node in seen.nodes)


def host_of(seen: IslandStatus, id: str) -> int:
    """The host that a citizen is on."""
    (citizen,) = [each for each in seen.citizens if each.id == id]
    assert citizen.address is not None
    return int(citizen.address.split(".")[2]) - 1


def coordinator_host(seen: IslandStatus) -> int:
    """The host that the coordinator is on."""
    (node,) = [node for node in seen.nodes if node.coordinator]
    return int(node.address.split(".")[2]) - 1


def await_deputy(name: str) -> None:
    """Wait until this process knows a deputy that knows all citizens."""
    island, deadline = paxos_ray.attach(name), time.monotonic() + SOON_S
    ids = set(island.government().citizens)
    link: Any = island._client.link
    while (deputy := link.failover.deputy) is None or ids - set(
        deputy.known.remote().get(SOON_S).citizens
    ):
        if time.monotonic() > deadline:
            raise TimeoutError("no deputy")
        time.sleep(0.05)


# -- load in the background -----------------------------------------------------------------------

_loads: dict[str, tuple[ExitStack, Load]] = {}


def begin_load(name: str) -> None:
    """Start to increment a counter of that island in the background, and to check each answer."""
    load = Load(paxos_ray.attach(name).counter(uuid.uuid4().hex))
    stack = ExitStack()
    stack.enter_context(load.under_way())
    _loads[name] = (stack, load)


def progress(name: str) -> None:
    """Wait until further increments are answered."""
    _loads[name][1].progress()


def end_load(name: str) -> int:
    """Stop the increments, and check the counter's value. Returns how many there were."""
    stack, load = _loads.pop(name)
    stack.close()
    return load.acknowledged


def increment(name: str, counter: str, timeout_s: float | None = SOON_S) -> int:
    """Increment a counter by one. Returns its new value."""
    return paxos_ray.attach(name).counter(counter).increment(1, timeout_s=timeout_s)


def value(name: str, counter: str, timeout_s: float | None = SOON_S) -> int:
    """The value of a counter."""
    return paxos_ray.attach(name).counter(counter).value(timeout_s=timeout_s)


def digests(name: str) -> set[str | None]:
    """The different digests of the citizens' states, once these have settled. One if all agree."""
    return {c.digest for c in paxos_ray.attach(name).settled(timeout_s=SOON_S).citizens}


def is_near(seen: IslandStatus) -> bool:
    """Whether the leader is on the coordinator's node."""
    return seen.leader is not None and seen.leader.node_id == seen.coordinator.node_id


def is_settled(seen: IslandStatus, nodes: int) -> bool:
    """Whether the citizens are spread over `nodes` nodes, with the leader beside the
    coordinator."""
    return is_spread(seen, nodes) and is_near(seen)


def is_led_by_another(seen: IslandStatus, leader: str) -> bool:
    """Whether the island has a leader other than `leader`."""
    return seen.leader is not None and seen.leader.id != leader


def is_coordinated_by_another(seen: IslandStatus, pid: int) -> bool:
    """Whether the coordinator is a process other than `pid`."""
    return seen.coordinator.pid != pid
