"""The handle that `attach` returns for a folder."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NoReturn

from typing_extensions import override

from paxos_ray.client.home import home
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.embedding.clients.folder_client import folder_client
from paxos_ray.embedding.green_threads import reject_gevent
from paxos_ray.embedding.single_node import SingleNodeIsland
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors


class ClientIsland(SingleNodeIsland):
    """Calls the island in a folder, but leaves deploying, running and stopping to its worker."""

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        own = home.get()
        if own is not None and own.island_id == self._client.island_id:
            return HostIsland, (self._client,)  # stored code must also work on Ray
        return ClientIsland, (self.name, self._client, self._storage)

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> Actors[Any]:
        name = text("the name of actors", name)
        if cls is not None:
            raise InvalidArgument(
                "a client cannot deploy actors: pass the class in the worker, to the island that "
                f"embed returns. Here, call actors({name!r}), and annotate the result as "
                f"Actors[{getattr(cls, '__name__', 'YourClass')}] for type checkers"
            )
        return super().actors(name, **options) if options else self._actors(name)

    @override
    def serve_forever(self) -> NoReturn:
        raise InvalidArgument(
            f"a client runs no actors: call serve_forever on paxos_ray.embed({self.name!r}, "
            f"storage={self._storage!r})"
        )

    @override
    def shutdown(
        self, timeout_s: Duration = 30.0, *, archive: bool = True, progress: bool | None = None
    ) -> NoReturn:
        raise InvalidArgument(
            f"a client cannot stop island {self.name!r}: send SIGTERM to its worker instead. The "
            "client itself needs no cleanup"
        )


def attach_to_folder(
    name: str, storage: PathName, credentials: Credentials, timeout_s: float | None
) -> ClientIsland:
    """Implement `attach` when `storage` is given. Raises `InvalidArgument`."""
    reject_gevent("attach")
    directory = os.path.realpath(str(directory_of(storage, check_name(name), "storage")))
    return ClientIsland(name, folder_client(name, directory, credentials, timeout_s), storage)
