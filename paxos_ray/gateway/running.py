"""Runs a gateway for the `gateway` command."""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import wait
from pathlib import Path

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.gateway.certificate import Certificate
from paxos_ray.gateway.folder_upstream import FolderUpstream
from paxos_ray.gateway.server import DRAIN_TIMEOUT_S, Gateway
from paxos_ray.gateway.upstream import Upstream
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.system.files import raise_file_limit
from paxos_ray.system.resources import reuse_large_buffers
from paxos_ray.wire.signing import Credentials, credentials_of

_POLL_INTERVAL_S = 0.1  # a signal that another thread receives does not end a wait


def run_gateway(
    name: str,
    folder: str | None,
    secret: bytes,
    listener: socket.socket,
    tls: Certificate | None,
    max_connections: int,
    on_start: Callable[[], None],
) -> None:
    """Serve the island in `folder`, or on the connected cluster, until this thread is interrupted.

    Raises `InvalidArgument`, or an error that keeps the gateway from using the island.
    """
    credentials = credentials_of(check_name(name), secret)
    gateway = Gateway(_upstream(name, folder, credentials), credentials, tls, max_connections)
    raise_file_limit()
    reuse_large_buffers()
    loop = shared_loop()
    stop = asyncio.Event()
    serving = asyncio.run_coroutine_threadsafe(gateway.serve(listener, on_start, stop), loop)
    try:
        while not serving.done():
            wait([serving], _POLL_INTERVAL_S)
        serving.result()
    finally:
        loop.call_soon_threadsafe(stop.set)
        wait([serving], 2 * DRAIN_TIMEOUT_S)


def _upstream(name: str, folder: str | None, credentials: Credentials) -> Upstream:
    if folder is not None:
        directory = os.path.realpath(str(directory_of(folder, name, "--address")))
        return FolderUpstream(name, Path(directory), credentials)
    from paxos_ray.gateway.ray_upstream import RayUpstream  # imports Ray

    return RayUpstream(name, credentials)
