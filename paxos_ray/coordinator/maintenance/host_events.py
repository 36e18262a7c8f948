"""Records events when durable actor hosts start or are lost."""

from collections import defaultdict
from typing import override

from paxos_ray.coordinator.maintenance.group_events import GroupEvents
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.durable.status import ActorsStatus
from paxos_ray.wire.events import counted


class HostEvents(GroupEvents):
    """Extends `GroupEvents` with per-host events, for an island on Ray."""

    def __init__(self, router: Router, nodes: Nodes) -> None:
        super().__init__(router.events)
        self._router, self._nodes = router, nodes
        self._lost: dict[str, dict[str, None]] = defaultdict(dict)  # hosts not yet replaced
        self._changing: set[str] = set()  # groups that need an event once they settle

    def on_lost(self, name: str, id: str, how: str, was_watched: bool = False) -> None:
        """Record that a host of group `name` has been declared dead.

        `how` describes how the loss was detected. If `was_watched` is false, the host was not being
        monitored and may predate a restore or a recovery.
        """
        group, government = (self._groups or {}).get(name), self._router.government
        hosts = () if group is None else group.hosts
        node = next((host.node_id for host in hosts if host.id == id), None)
        if id in self._lost[name]:  # its removal failed and is being retried
            return
        self._lost[name][id] = None
        self._changing.add(name)
        text = (
            f"Host {id} of group {name!r}{self._place(node)} went down: {how}. Its actors will "
            "resume from their stored state on another host."
        )
        voters = len(government.parliament) if government is not None else 0
        self._record(
            "host_died",
            "warning",
            text,
            node_id=node,
            subject=id,
            id=f"host_died {id}",
            title=f"A host of group {name!r} died.",
            address=self._address(node),
            nothing_lost=was_watched and self._router.events.rules_out_loss(voters),
        )

    @override
    def _on_removed(self, name: str) -> None:
        self._lost.pop(name, None)
        super()._on_removed(name)

    @override
    def _compare(self, before: ActorsStatus | None, group: ActorsStatus) -> None:
        super()._compare(before, group)
        name, hosts = group.name, counted(group.wanted_hosts, "host")
        if before is not None and before.wanted_hosts != group.wanted_hosts:
            self._lost.pop(name, None)
        running = {host.id for host in before.hosts if host.pid} if before else set()
        for host in group.hosts:
            if host.pid and host.id not in running:
                lost = next(iter(self._lost[name]), None)
                self._lost[name].pop(lost or "", None)
                text = f"Host {host.id} of group {name!r} started{self._place(host.node_id)}"
                text += "." if lost is None else f", replacing {lost}."
                fields = {"node_id": host.node_id, "subject": host.id, "replaces": lost}
                fields["address"] = self._address(host.node_id)
                self._record("host_started", "info", text, id=f"host_started {host.id}", **fields)
        has_lost_host = any(host.id in self._lost[name] for host in group.hosts)
        if group.settled and name in self._changing and not has_lost_host:
            self._changing.remove(name)
            text = f"Group {name!r} is running version {group.version} on {hosts}."
            self._record("actors_settled", "info", text, subject=name)

    @override
    def _record_change(self, kind: str, text: str, name: str) -> None:
        self._changing.add(name)
        super()._record_change(kind, text, name)

    def _address(self, node_id: str | None) -> str | None:
        return next((node.address for node in self._nodes.all if node.id == node_id), None)

    def _place(self, node_id: str | None) -> str:
        address = self._address(node_id)
        return f" on {address}" if address else ""
