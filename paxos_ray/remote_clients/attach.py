"""Implements `attach`, which finds an island in a folder, a gateway, this process or Ray."""

from typing import cast

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.durable.runtime.workers import is_ray_connected
from paxos_ray.island.island import Island, attach_on_ray, embedded_islands
from paxos_ray.local.stand_ins import stand_in_for
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.released_names import keep_names
from paxos_ray.retry import Deadline
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.addresses import checked_address, is_folder, is_gateway
from paxos_ray.wire.errors import RayNotInitialised, UnknownIsland
from paxos_ray.wire.signing import credentials_of


def attach(
    name: str,
    *,
    address: PathName | None = None,
    storage: PathName | None = None,
    secret: str | bytes | None = None,
    timeout_s: Duration | None = None,
) -> Island:
    """Return a handle to an existing island.

    This function is cheap enough to call on every request. With a folder, it makes this process a
    client of the worker that calls `embed` with that folder. With a gateway's URL, it reaches the
    island over the network, without Ray. Otherwise, it returns the island embedded in this process,
    or else the one on Ray.

    Args:
        name: The island's name.
        address: Where the island is, in the forms that `--address` accepts: a gateway such as
            `paxos-ray://shop.internal:7450`, a folder, or a Ray cluster such as `auto`. A cluster's
            address connects this process to Ray, unless it is already connected.
        storage: The folder that the worker passes to `embed`. Unlike `address`, it is always read
            as a folder. Pass only one of the two.
        secret: The island's secret. Defaults to the `PAXOS_RAY_SECRET` environment variable. If a
            required secret is missing, the first call raises `SecretNeeded`.
        timeout_s: How long the worker or the gateways may be down, frozen or starting, in seconds,
            before the calls that wait for them raise `NoQuorum`, a subclass of `TimedOut`. As with
            any timeout, the calls may still take effect. By default, each call waits until its own
            timeout. A process has one connection per island, so the latest value applies to all its
            handles. On Ray, it limits only the wait for a first response from `address`, and values
            below 3 count as 3.

    Raises:
        UnknownIsland: The Ray cluster has no island with this name.
        RayNotInitialised: `address` and `storage` were omitted, and Ray is not connected.
        NoCluster: No Ray cluster responds at `address`.
        WrongSecret: The secret is wrong. With a folder or a gateway, the first call raises this
            instead.
        TimedOut: `secret` was given, and the island on Ray did not respond.
        InvalidArgument: An argument is invalid, or a folder or gateway was given in a process that
            gevent has patched.

    Example:
        ```python
        worker = paxos_ray.embed("shop", storage="islands")
        worker.counter("sold").increment()

        # Anywhere else in the program. Other processes also pass storage="islands".
        island = paxos_ray.attach("shop")
        print(island.counter("sold").increment())  # 2
        worker.shutdown()
        ```

    #### Clients of a folder or a gateway

    A client connects on its first call, so `attach` and `actors(name)` succeed even before the
    worker or gateway starts. Its handles survive forks and restarts. It cannot deploy actors or
    stop the island. The first call to a gateway raises `UnknownIsland` if it serves another island,
    and `NotAdmitted` if its certificate is not trusted.

    #### Test islands

    With a folder or a gateway, calls go to a test island instead for as long as one exists that has
    this name or is unnamed. Otherwise, `attach` falls back to the test island if Ray is not
    connected, or if the test island has this name and no island on the cluster does.
    """
    name = native(name)
    credentials = credentials_of(name, secret)
    limit_s = None if timeout_s is None else seconds_of(timeout_s)
    if address is not None:
        address = checked_address(address, storage)
        if is_gateway(address):
            from paxos_ray.remote_clients.island import attach_to_gateway

            return attach_to_gateway(name, address, credentials, limit_s)
        if is_folder(address):
            storage = address
    if storage is not None:
        from paxos_ray.remote_clients.island import attach_to_folder

        return attach_to_folder(name, storage, credentials, limit_s)
    if (embedded := embedded_islands.get(name)) is not None:
        return embedded(secret)
    test_island = stand_in_for(name) or stand_in_for(None)
    if test_island is not None and not is_ray_connected():
        return cast("Island", test_island)
    ignores_address = address not in (None, "auto") and is_ray_connected()
    if address is not None:
        deadline = Deadline(limit_s)  # importing Ray is slow
        from paxos_ray.island.ray_cluster import stay_connected

        stay_connected(address, deadline.timeout_s())
    try:
        return attach_on_ray(name, credentials)
    except UnknownIsland as error:
        from paxos_ray.transport.ray_calls import islands

        # A test may use Ray for something else, or follow one that did.
        if (namesake := stand_in_for(name)) is not None and name not in islands():
            return cast("Island", namesake)
        if not ignores_address:
            raise
        raise UnknownIsland(
            f"{error}. This process was already connected to Ray, so it ignored `address`. A "
            "gateway's address starts with paxos-ray://"
        ) from None
    except RayNotInitialised as error:
        raise RayNotInitialised(
            f"{error}. If another process has embedded the island, pass its folder instead: "
            f"paxos_ray.attach({name!r}, storage=...)"
        ) from None


keep_names(__name__)
