"""Lets the HTTP router serve a group that it knows only by name and class."""

from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.island_actors import IslandActors
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.island.island import embedded_islands
from paxos_ray.local.stand_ins import stand_in_for
from paxos_ray.machines.classes.decorators import is_query, is_workflow
from paxos_ray.machines.values.checks import text
from paxos_ray.remote_clients.attach import attach
from paxos_ray.storage.paths import PathName, local_path
from paxos_ray.wire.addresses import checked_address, is_folder, is_gateway, parse_gateway
from paxos_ray.wire.errors import UnknownIsland
from paxos_ray.wire.signing import credentials_of

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors


def kinds_of_methods(cls: Any) -> dict[str, Literal["method", "query", "workflow"]]:
    """Return what `Actors.methods` would for this class. Raises `InvalidClass`."""
    plain, _ = unwrap(cls)
    return {
        name: "query" if is_query(each) else "workflow" if is_workflow(each) else "method"
        for name, each in functions_of(plain).items()
        if not name.startswith("_")
    }


class _Found(NamedTuple):
    group: Actors[Any]
    own_island: object


class NamedGroup:
    """A group identified by island name and group name. Raises `InvalidArgument`."""

    def __init__(
        self,
        island: str,
        name: str,
        secret: str | bytes | None,
        storage: PathName | None = None,
        address: PathName | None = None,
    ) -> None:
        self.island = text("the name of an island", island)
        self.name = text("the name of actors", name)
        credentials_of(self.island, secret)
        self._secret = secret
        self._address = None if address is None else checked_address(address, storage)
        if is_gateway(self._address):
            self._address = parse_gateway(self._address).url
        elif (folder := self._address if is_folder(self._address) else storage) is not None:
            self._address = str(local_path(folder, "storage").absolute())
        self._found: _Found | None = None

    def current(self) -> Actors[Any] | None:
        """Return the last result of `find`, unless its island has stopped. Never blocks."""
        found = self._found
        if found is None or found.own_island != self._own_island():
            return None
        return None if found.group._client.closed else found.group  # noqa: SLF001

    def find(self) -> Actors[Any]:
        """Look up the group on the stand-in test island, or else through `attach`.

        Does not import Ray unless it was given a cluster's address. Raises the same errors as
        `attach` and `Island.actors`.
        """
        own_island = self._own_island()
        if own_island is None and self._address is None and not is_ray_connected():
            raise UnknownIsland(
                f"this process has no embedded island or test island named {self.island!r}, and "
                "is not connected to a Ray cluster: call embed, testing.island or ray.init, or "
                "pass the folder of its worker as storage=, or its gateway as address="
            )
        is_for_tests = isinstance(own_island, IslandActors)
        island: Any = own_island
        if not is_for_tests:
            island = attach(self.island, address=self._address, secret=self._secret)
        group: Actors[Any] = island.actors(self.name)
        if self._address is not None:
            group.methods()  # waits for the worker here, so that no request blocks its event loop
        self._found = _Found(group, own_island)
        return group

    def _own_island(self) -> object:
        """Return a token that identifies this process's island with that name, or None."""
        return stand_in_for(self.island) or embedded_islands.get(self.island) or stand_in_for(None)
