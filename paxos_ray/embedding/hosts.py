"""The hosts of an embedded island."""

from __future__ import annotations

from collections.abc import Callable

from paxos_ray.client.client import Client
from paxos_ray.embedding.opening import NODE
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.local.hosts import LocalHosts
from paxos_ray.local.processes import LocalProcesses

_STEP_POLL_INTERVAL_S = 0.1


class EmbeddedHosts(LocalHosts):
    """The `Hosts` of an embedded island."""

    def __init__(self, server: EmbeddedServer, new_client: Callable[[], Client]) -> None:
        super().__init__(
            server, new_client, LocalProcesses(NODE, new_client, _STEP_POLL_INTERVAL_S)
        )

    def start_all(self) -> None:
        """Start the hosts of all groups."""
        self.supervise()
