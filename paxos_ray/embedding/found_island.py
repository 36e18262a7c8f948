"""`embed` at the top of a module whose stored files are being imported, as for a pinned run.

Those files cannot be edited any more. But their island runs already, perhaps on Ray by now, and
their folder may be a temporary one, or that of the original of a copy."""

from __future__ import annotations

from typing import Any

from typing_extensions import override

from paxos_ray.durable.actors import Actors
from paxos_ray.durable.runtime.ray_parent import is_ray_connected
from paxos_ray.embedding.attach import attach
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.pickling.applications import is_importing_stored_version, refuse_in_import


def island_for_stored_code(name: str, secret: str | bytes | None) -> Island | None:
    """The running island, if this thread imports stored files; else None. Raises `InvalidClass`,
    and the errors of `attach`."""
    try:
        refuse_in_import("embed")
    except InvalidClass:
        if not _is_used_on_ray(name):
            raise
    else:
        if not is_importing_stored_version():
            return None
        if name in embedded_islands:
            return attach(name, secret=secret)
        if not _is_used_on_ray(name):
            raise InvalidClass(
                f"this version of the application embeds the island {name!r} when it is imported, "
                "but stored code cannot start an island. Run it in a process that has embedded "
                "the island, or its copy, under that name"
            )
    return _IslandOnRay(name, attach(name, secret=secret)._client)  # noqa: SLF001


def _is_used_on_ray(name: str) -> bool:
    """Whether this process has got the files from an island on Ray. A task of an embedded island
    has not, and must not take a namesake on its cluster for that."""
    if not is_ray_connected():
        return False
    from paxos_ray.transport.registry import has_client

    return has_client(name)


class _IslandOnRay(Island):
    """The lines that have passed classes to the embedded island only find their groups."""

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> Actors[Any]:
        return super().actors(name)
