"""The base class for an embedded island's worker and client handles."""

import os
from typing import Any, NoReturn, override

from paxos_ray.client.client import Client
from paxos_ray.island.island import Island
from paxos_ray.machines.values.checks import Duration
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.errors import ClusterTooSmall
from paxos_ray.wire.settings import Autoscale


class SingleNodeIsland(Island):
    """Rejects calls that need a cluster. `storage` is the folder as the user passed it."""

    def __init__(self, name: str, client: Client, storage: PathName) -> None:
        super().__init__(name, client)
        self._storage = os.fsdecode(storage)

    def _needs_cluster(self, method: str) -> NoReturn:
        raise ClusterTooSmall(
            f"{method} needs a Ray cluster, but island {self.name!r} is embedded in one process. "
            "To run it on Ray with all its data, replace the embed call with:\n"
            f"    paxos_ray.launch({self.name!r}, storage={self._storage!r}, citizens=3)"
        )

    @override
    def scale(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("scale")

    @override
    def autoscale(self, autoscale: Autoscale | None, *, timeout_s: Duration = 30.0) -> None:
        if autoscale is not None:
            self._needs_cluster("autoscale")

    @override
    def renew(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("renew")

    @override
    def stop_renewal(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("stop_renewal")

    @override
    def recover(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("recover")

    @override
    def singleton(self, /, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("singleton")
