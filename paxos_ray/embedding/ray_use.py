"""Lets the code on an embedded island use Ray, as any program can.

Nothing here imports Ray before the program has, or connects to a cluster."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Any

from typing_extensions import override

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import References
from paxos_ray.durable.runtime.ray_parent import is_ray_connected
from paxos_ray.durable.source import before_import
from paxos_ray.local.hosts import LocalHosts
from paxos_ray.local.link import LocalLink, local_client
from paxos_ray.wire.errors import UnknownIsland

if TYPE_CHECKING:
    from paxos_ray.transport.tasks import RayTasks


def _ray_tasks() -> RayTasks:
    from paxos_ray.transport.tasks import RayTasks

    return RayTasks()


def _prepare_ray_for_source() -> None:
    """Let the tasks of a pinned run get its version, also if Ray is connected only later."""
    if hasattr(sys.modules.get("ray"), "ObjectRef"):
        from paxos_ray.hosting.task_versions import pass_versions_to_tasks

        pass_versions_to_tasks()


before_import.append(_prepare_ray_for_source)


class LinkWithRay(LocalLink):
    """A link that resolves ObjectRefs among arguments, once this process can have any."""

    @property
    @override
    def references(self) -> References:  # type: ignore[override]  # nobody assigns to it
        if not is_ray_connected():
            return LocalLink.references
        from paxos_ray.transport import object_refs

        return object_refs

    @override
    def pickled(self, is_for_step: bool = False) -> tuple[Any, ...]:
        _, arguments = super().pickled(is_for_step)
        return embedded_client, arguments


def embedded_client(island: str, id: str) -> Client:
    """The client for a handle that is unpickled. Raises `UnknownIsland` in another process."""
    try:
        return local_client(island, id)
    except TypeError:
        raise UnknownIsland(
            f"this handle is of the island {island!r}, which another process has embedded, or "
            "which has stopped. Pass values instead of the handle. For several processes, run the "
            "island on Ray, with launch in place of embed"
        ) from None


class HostsWithRay(LocalHosts):
    """Hosts in this process, whose steps can be Ray tasks, and whose states can have handles of Ray
    actors. Large values pass through this process, since no task can reach the island."""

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
