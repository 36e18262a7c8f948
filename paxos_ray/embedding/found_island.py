"""Handles a module-level `embed` call in stored code, such as a pinned run's.

Stored files can no longer be edited. However, their island is already running, possibly on Ray by
now. The folder they name may be temporary or, if the island is a copy, may belong to the original.
"""

from typing import Any, override

from paxos_ray.durable.actors import Actors
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.island.island import Island, attach_on_ray, embedded_islands
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.applications import is_importing_stored_version, refuse_in_import
from paxos_ray.wire.signing import credentials_of


def island_for_stored_code(name: str, secret: str | bytes | None) -> Island | None:
    """Return the running island if this thread is importing stored files, or None.

    Raises `InvalidClass` or any error that `attach` raises.
    """
    try:
        refuse_in_import("embed")
    except InvalidClass:
        if not _is_used_on_ray(name):
            raise
    else:
        if not is_importing_stored_version():
            return None
        if name in embedded_islands:
            return embedded_islands[name](secret)
        if not _is_used_on_ray(name):
            raise InvalidClass(
                f"this version of the application embeds the island {name!r} when it is imported, "
                "but stored code cannot start an island. Run it in a process that has embedded "
                "the island, or its copy, under that name"
            )
    embedded = embedded_islands.get(name)
    island = embedded(secret) if embedded else attach_on_ray(name, credentials_of(name, secret))
    return _IslandOnRay(name, island._client)  # noqa: SLF001


def _is_used_on_ray(name: str) -> bool:
    """Return whether this process received the files from an island on Ray.

    An embedded island's task did not, and must not mistake an island with the same name on its
    cluster for its own.
    """
    if not is_ray_connected():
        return False
    from paxos_ray.transport.registry import has_client

    return has_client(name)


class _IslandOnRay(Island):
    """A handle whose `actors` only looks up groups, even if it is passed a class."""

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> Actors[Any]:
        return super().actors(name)
