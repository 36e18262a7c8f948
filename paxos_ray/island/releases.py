"""Describes which release of paxos_ray each of an island's processes runs."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from paxos_ray.island.status import IslandStatus


class Process(NamedTuple):
    """A process's name in messages, its release, and its node's address."""

    name: str
    release: str
    address: str


def processes_of(status: IslandStatus) -> list[Process]:
    """Return the citizens, relays and hosts whose releases are known."""
    addresses: dict[str | None, str] = {node.id: node.address for node in status.nodes}
    coordinator = status.coordinator
    found = [(each.id, each.release, each.node_id) for each in status.citizens]
    found.append(("the coordinator", coordinator.release, coordinator.node_id))
    found.append(("the deputy", coordinator.deputy_release, coordinator.deputy_node_id))
    found.append(
        ("the second deputy", coordinator.second_deputy_release, coordinator.second_deputy_node_id)
    )
    hosts = [host for group in status.actors for host in group.hosts]
    found += [(f"host {host.id}", host.release, host.node_id) for host in hosts]
    return [
        Process(name, release, addresses.get(node_id, "a lost node"))
        for name, release, node_id in found
        if release
    ]


def differences(processes: Iterable[Process]) -> list[str]:
    """Return a line for each release with its nodes and processes, or none if all run the same."""
    names: dict[str, dict[str, list[str]]] = {}
    for name, release, address in processes:
        names.setdefault(release, {}).setdefault(address, []).append(name)
    lines = []
    for release, nodes in sorted(names.items()):
        places = (f"{address} ({', '.join(nodes[address])})" for address in sorted(nodes))
        lines.append(f"paxos_ray {release} runs on {', '.join(places)}")
    return lines if len(lines) > 1 else []
