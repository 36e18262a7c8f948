"""The handle of an embedded island."""

from __future__ import annotations

import time
from typing import Any, NoReturn

from typing_extensions import override

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.machines.values.checks import Duration, flag
from paxos_ray.wire.errors import ClusterTooSmall, IslandShutDown, TimedOut
from paxos_ray.wire.signing import credentials_of

_SERVE_POLL_INTERVAL_S = 0.5


class EmbeddedIsland(Island):
    """An `Island` in this process. `storage` is its folder, as the program has named it."""

    def __init__(self, running: RunningIsland, storage: str) -> None:
        super().__init__(running.name, running.client)
        self._running = running
        self._storage = storage

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return HostIsland, (self._client,)  # for durable actors that use it

    def _admit(self, secret: str | bytes | None) -> Island:
        """This handle, for a caller with this secret. Raises `NotAdmitted`."""
        own = self._running.server.credentials
        credentials_of(self.name, secret).under(own.root).verify("attach", own.sign("attach", b""))
        return self

    def _needs_cluster(self, method: str) -> NoReturn:
        raise ClusterTooSmall(
            f"{method} needs a Ray cluster, but island {self.name!r} is embedded in this process. "
            "To run it on Ray with all its data, replace the call of embed by:\n"
            f"    paxos_ray.launch({self.name!r}, storage={self._storage!r}, citizens=3)"
        )

    @override
    def scale(self, *_: Any, **__: Any) -> NoReturn:
        self._needs_cluster("scale")

    @override
    def autoscale(self, *_: Any, **__: Any) -> NoReturn:
        self._needs_cluster("autoscale")

    @override
    def renew(self, **_: Any) -> NoReturn:
        self._needs_cluster("renew")

    @override
    def recover(self, **_: Any) -> NoReturn:
        self._needs_cluster("recover")

    @override
    def singleton(self, *_: Any, **__: Any) -> NoReturn:
        self._needs_cluster("singleton")

    @override
    def serve_forever(self) -> None:
        self._running.hosts.start_all()
        while (error := self._running.server.end(self.name)) is None:
            time.sleep(_SERVE_POLL_INTERVAL_S)
        if not isinstance(error, IslandShutDown):
            raise error

    @override
    def shutdown(
        self, timeout_s: Duration = 30.0, *, archive: bool = True, progress: bool | None = None
    ) -> None:
        limit_s = seconds_of(timeout_s)
        flag("archive", archive)
        if embedded_islands.get(self.name) == self._admit:
            del embedded_islands[self.name]
        if not self._running.stop(limit_s):
            raise TimedOut(f"island {self.name!r} has not closed its files in {limit_s:g} s")
