"""The handle that `attach` returns for a folder or a gateway."""

import os
from typing import TYPE_CHECKING, Any, NoReturn, override

from paxos_ray.client.home import home
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.client.outages import outages
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.embedding.single_node import SingleNodeIsland
from paxos_ray.embedding.unfit_processes import reject_gevent
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.machines.values.checks import Duration, text
from paxos_ray.released_names import keep_names
from paxos_ray.remote_clients.attached_proxy import POLL_INTERVAL_S, Target
from paxos_ray.remote_clients.routing_client import client_for
from paxos_ray.retry import Deadline
from paxos_ray.storage.paths import PathName
from paxos_ray.wire import calls
from paxos_ray.wire.addresses import parse_gateway
from paxos_ray.wire.errors import InvalidArgument, NoQuorum
from paxos_ray.wire.signing import Credentials, credentials_of

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors


class ClientIsland(SingleNodeIsland):
    """Calls the island in a folder, but leaves deploying, running and stopping to its worker."""

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        own = home.get()
        if own is not None and own.island_id == self._client.island_id:
            return HostIsland, (self._client,)  # stored code must also work on Ray
        return type(self), (self.name, self._client, self._storage)

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> "Actors[Any]":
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


class GatewayIsland(ClientIsland):
    """Calls an island through a gateway, but leaves deploying and operating it to others."""

    @override
    def _needs_cluster(self, method: str) -> NoReturn:
        raise InvalidArgument(
            f"a client of a gateway cannot use {method}: do that on the Ray cluster of island "
            f"{self.name!r}, or in the program that embeds it"
        )

    @override
    def actors(self, name: str, cls: Any = None, **options: Any) -> "Actors[Any]":
        if cls is not None:
            self._needs_cluster("actors with a class, which would deploy it")
        return super().actors(name, **options)

    @override
    def deploy(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("deploy")

    @override
    def upgrade(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("upgrade")

    @override
    def autoscale(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("autoscale")

    @override
    def serve_forever(self) -> NoReturn:
        self._needs_cluster("serve_forever")

    @override
    def shutdown(self, *args: Any, **kwargs: Any) -> NoReturn:
        self._needs_cluster("shutdown")


def attach_to_gateway(
    name: str, address: str, credentials: Credentials, timeout_s: float | None
) -> GatewayIsland:
    """Implement `attach` for a gateway's URL. Raises `InvalidArgument`."""
    reject_gevent("attach")
    url = parse_gateway(address).url
    client = client_for(Target(check_name(name), url, credentials), timeout_s)
    return GatewayIsland(name, client, url)


def await_gateway(name: str, url: str, secret: bytes | None, limit_s: float) -> None:
    """Wait for a first connection, so that a command fails quickly if its address is wrong.

    Raises `NoQuorum` once `limit_s` seconds have passed and every address has failed. Also raises
    the same errors as a client's first call.
    """
    link = client_for(Target(check_name(name), url, credentials_of(name, secret))).link
    deadline = Deadline(limit_s)
    call = link.query(calls.adopt())  # has no effect
    while True:
        try:
            call.wait(POLL_INTERVAL_S)
        except CallFailed:
            if deadline.expired and (outage := outages.get((link, None))) is not None:
                raise NoQuorum(outage.description) from None
            if call.future().done():
                call = link.query(calls.adopt())
        else:
            return


def attach_to_folder(
    name: str, storage: PathName, credentials: Credentials, timeout_s: float | None
) -> ClientIsland:
    """Implement `attach` when `storage` is given. Raises `InvalidArgument`."""
    reject_gevent("attach")
    directory = os.path.realpath(str(directory_of(storage, check_name(name), "storage")))
    return ClientIsland(name, client_for(Target(name, directory, credentials), timeout_s), storage)


keep_names(__name__)
