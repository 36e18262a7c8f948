"""Lets code on an embedded island use Ray like any other program.

This module never connects to a cluster, and imports Ray only after the program has.
"""

import asyncio
import os
import sys
from typing import TYPE_CHECKING, Any, cast, override
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandClient, IslandId
from paxos_ray.client.interfaces import Hosts, References
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.durable.source import before_import
from paxos_ray.local.hosts import LocalHosts
from paxos_ray.local.link import LocalLink
from paxos_ray.local.server import IslandEndpoint
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.wire.errors import UnknownIsland
from paxos_ray.wire.settings import COORDINATOR
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.transport.tasks import RayTasks

_servers: WeakValueDictionary[tuple[str, Credentials], IslandEndpoint] = WeakValueDictionary()


def _ray_tasks() -> RayTasks:
    from paxos_ray.transport.tasks import RayTasks

    return RayTasks()


def _prepare_ray_for_source() -> None:
    """Pass a pinned run's version to its tasks, even if Ray connects later."""
    if hasattr(sys.modules.get("ray"), "ObjectRef"):
        from paxos_ray.hosting.task_versions import pass_versions_to_tasks

        pass_versions_to_tasks()


before_import.append(_prepare_ray_for_source)


class LinkWithRay(LocalLink):
    """A link that resolves ObjectRef arguments once this process is connected to Ray."""

    def __init__(self, island: str, server: IslandEndpoint, hosts: Hosts) -> None:
        super().__init__(island, server, hosts)
        register_server(island, server)
        if "RAY_RAYLET_PID" in os.environ and is_ray_connected():  # this may be a Ray task
            from paxos_ray.transport import task_waits

            task_waits.enable()

    @property
    @override
    def references(self) -> References:  # type: ignore[override]  # nobody assigns to it
        if not is_ray_connected():
            return LocalLink.references
        from paxos_ray.transport import object_refs

        return object_refs

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        return embedded_client, (self.island, self.credentials)


def register_server(island: str, server: IslandEndpoint) -> None:
    """Let unpickled handles of this island use the server's first client."""
    _servers[island, server.credentials] = server


def register_connection(island: str, proxy: IslandEndpoint) -> None:
    """Call `register_server`, unless this process embeds a copy of the same folder."""
    known = _own_client(island, proxy.credentials)
    if known is None or known.is_remote:
        register_server(island, proxy)


def embedded_client(island: str, credentials: Credentials) -> Client:
    """Return the client for an unpickled handle. Users' pickles refer to this function."""
    return _own_client(island, credentials) or cast("Client", _DeferredClient(island, credentials))


def _own_client(island: str, credentials: Credentials) -> Client | None:
    server = _servers.get((island, credentials))
    return server.clients[0] if server is not None and server.running and server.clients else None


class _DeferredClient(IslandClient):
    """Stands in for a client until its island is embedded here again or runs on Ray."""

    def __init__(self, island: str, credentials: Credentials) -> None:
        self.island = island
        self._credentials = credentials
        self._client: Client | None = None

    @property
    @override
    def island_id(self) -> IslandId:  # type: ignore[override]  # nobody assigns to it
        client = self._client or _own_client(self.island, self._credentials)
        return IslandId(self.island) if client is None else client.island_id

    def __getattr__(self, name: str) -> Any:
        if self._client is None:
            self._client = _own_client(self.island, self._credentials) or self._client_on_ray()
        return getattr(self._client, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return embedded_client, (self.island, self._credentials)

    def _client_on_ray(self) -> Client:
        refuse_nested_call(self.island)
        if is_ray_connected():
            from paxos_ray.transport import ray_calls, registry

            if ray_calls.find_named(COORDINATOR, self.island) is not None:
                return registry.connect(self.island, self._credentials)
        raise UnknownIsland(
            f"this handle belongs to island {self.island!r}, which another process has embedded "
            "or which has stopped. Pass values instead of the handle. On the same machine, you "
            f"can also use handles from paxos_ray.attach({self.island!r}, storage=...)"
        )


class HostsWithRay(LocalHosts):
    """In-process hosts that support Ray tasks as steps and Ray actor handles in state.

    Large values pass through this process, because tasks cannot reach the island.
    """

    @override
    def knows_actor(self, handle: Any) -> bool:
        return is_ray_connected() and _ray_tasks().knows_actor(handle)

    @override
    def is_detached(self, handle: Any) -> bool:
        return is_ray_connected() and _ray_tasks().is_detached(handle)

    @override
    def is_task(self, awaitable: Any) -> bool:
        return isinstance(awaitable, getattr(sys.modules.get("ray"), "ObjectRef", ()))

    @override
    def cancel_task(self, reference: Any, force: bool) -> None:
        _ray_tasks().cancel_task(reference, force)

    @override
    def watch_task(self, function: Any, reference: Any) -> asyncio.Task[Exception] | None:
        return _ray_tasks().watch_task(function, reference)
