"""Data for the node diagram: nodes, replicas and hosts, including recently lost ones."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from paxos_ray.cli.output.status_table import has_stopped, usage_of
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.incidents import RECENT_S, Incident

if TYPE_CHECKING:
    from paxos_ray import IslandEvent, IslandStatus

_MAX_DEPARTED = 8

_STATES = {"died": "died", "host_died": "died", "removed": "removed", "left": "left"}
"""A member's state after each kind of event."""


@dataclass
class Member:
    """A citizen or a host.

    Attributes:
        state: `serving`, `starting`, `joining`, `silent`, `died`, `removed` or `left`.
        seat: The member's seat (citizens only).
        behind: How many entries the member is behind (citizens only).
        group: The member's group (hosts only).
        since: When the member died, was removed or left.
    """

    id: str
    node_id: str | None
    is_host: bool
    state: str
    pid: int | None = None
    seat: str | None = None
    behind: int = 0
    group: str | None = None
    group_id: str | None = None
    since: float | None = None
    replaces: str | None = None
    replaced_by: str | None = None


@dataclass
class Node:
    """A node in the diagram.

    Members whose node is unknown are listed under the ID "". For a stored island, `usage` holds
    lines describing memory and disk usage.
    """

    id: str
    alive: bool
    address: str = ""
    zone: str = ""
    draining: bool = False
    coordinator: bool = False
    members: list[Member] = field(default_factory=list)
    usage: list[str] = field(default_factory=list)


def nodes_of(
    status: IslandStatus, events: Sequence[IslandEvent], incidents: list[Incident], now: float
) -> list[Node]:
    """Return the nodes that run a member or the coordinator, by address, dead nodes last."""
    members = {member.id: member for member in _present(status)}
    recent = [event for event in events if now - event.time < RECENT_S]
    latest = {event.subject: event for event in recent if event.kind in (*_STATES, "returned")}
    for event in [event for event in latest.values() if event.kind in _STATES][-_MAX_DEPARTED:]:
        is_host = event.kind == "host_died"
        gone = members.setdefault(event.subject, Member(event.subject, event.node_id, is_host, ""))
        if is_host or gone.state in ("", "silent", "died"):  # a stored citizen may have come back
            gone.state, gone.since, gone.seat = _STATES[event.kind], event.time, None
    for incident in incidents:
        failed = members.get(incident.member or "")
        if failed is not None and failed.since is not None and incident.was_of_leader:
            failed.seat = "leader"
    for event in recent:
        new, old = members.get(event.subject), members.get(event.replaces or "")
        if new is not None and old is not None:
            new.replaces, old.replaced_by = old.id, new.id
            old.group, old.group_id = new.group, new.group_id

    nodes = {
        node.id: Node(node.id, node.alive, node.address, node.zone, node.draining, node.coordinator)
        for node in status.nodes
    }
    if status.storage is not None:
        for node in nodes.values():
            node.usage = list(usage_of(status, node.id))
            if has_stopped(status):  # the memory is that of the command that opened the directory
                node.usage = [line for line in node.usage if not line.startswith("memory")]
    for member in members.values():
        id = member.node_id or ""
        node = nodes.setdefault(id, Node(id, alive=not id))
        node.members.append(member)
        node.address = node.address or _address_of(id, recent)
        if member.is_host and member.state == "serving" and not node.alive:
            member.state = "silent"  # without a majority, its death cannot be recorded
    used = (node for node in nodes.values() if node.members or node.coordinator)
    return sorted(used, key=lambda node: (not node.alive, not node.id, node.address, node.id))


def _address_of(node_id: str, events: Sequence[IslandEvent]) -> str:
    """Look up a departed node's address, which only the events still contain."""
    return next((each.address for each in events if each.node_id == node_id and each.address), "")


def _present(status: IslandStatus) -> Iterator[Member]:
    top = None if status.leader is None else status.leader.top
    for each in status.citizens:
        state = "silent" if not each.alive else "serving" if each.acclimated else "joining"
        seat: str | None = each.seat
        if each.dead:
            state, seat = "died", seat if seat == "leader" else None
        behind = 0 if each.applied is None else each.applied.entries_to(top)
        yield Member(each.id, each.node_id, False, state, each.pid, seat, behind)
    for group in status.actors:
        name, id = texts.plain(group.name, 60), texts.to_parameter(group.name)
        for host in group.hosts:
            state = "starting" if host.pid is None else "serving"
            yield Member(host.id, host.node_id, True, state, host.pid, group=name, group_id=id)
