"""Runs a gateway for the `gateway` command."""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from paxos_ray.client.event_loop import set_outcome, shared_loop
from paxos_ray.gateway.certificate import Certificate
from paxos_ray.gateway.connection import Admission, Connection
from paxos_ray.gateway.folder_upstream import FolderUpstream
from paxos_ray.gateway.upstream import Upstream
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.lines.gateway_protocol import HEARTBEAT_INTERVAL_S, Verdict, key_of, name_digest
from paxos_ray.lines.server import HANDSHAKE_TIMEOUT_S
from paxos_ray.retry import spawn
from paxos_ray.system.files import raise_file_limit
from paxos_ray.system.logs import log
from paxos_ray.system.resources import reuse_large_buffers
from paxos_ray.wire.signing import Credentials, credentials_of

_POLL_INTERVAL_S = 0.1  # a signal that another thread receives does not end a wait


MAX_STRANGERS = 256
"""The maximum number of unauthenticated connections.

Beyond this, the IP address with the most loses its oldest one, so a flood displaces only itself.
"""

DRAIN_TIMEOUT_S = 2.0
"""How long a stopping gateway waits for the responses to calls in flight."""

_TLS_HANDSHAKE = b"\x16"
_PROXY_HEADERS = b"PROXY ", b"\r\n\r\n\0\r"  # how versions 1 and 2 of the PROXY protocol start
_ACCEPT_RETRY_DELAY_S = 0.1


class Gateway:
    """Serves an island on a listening socket. Use it from the clients' event loop."""

    def __init__(
        self,
        upstream: Upstream,
        credentials: Credentials,
        certificate: Certificate | None,
        max_connections: int,
    ) -> None:
        self._upstream = upstream
        self._certificate = certificate
        self._max_connections = max_connections
        self._admission = Admission(
            island_digest=name_digest(upstream.name),
            key=key_of(credentials),
            needs_tls=certificate is not None,
            vacancy=self._vacancy,
            is_ready=self._is_ready,
        )
        self._connections: set[Connection] = set()
        self._strangers: dict[str, list[asyncio.Task[None]]] = {}  # by IP address, oldest first
        self._is_stopping = False
        self._has_warned_of_proxy = False

    async def serve(
        self, listener: socket.socket, on_start: Callable[[], None], stop: asyncio.Event
    ) -> None:
        """Serve until `stop` is set, and then drain. Raises the errors of `Upstream.run`.

        Calls `on_start` once the island has been looked for.
        """

        async def announce() -> None:
            await self._upstream.is_checked.wait()
            on_start()
            await stop.wait()

        listener.setblocking(False)
        work = self._upstream.run(), self._accept(listener), self._send_heartbeats()
        tasks: list[asyncio.Task[Any]] = [asyncio.create_task(coroutine) for coroutine in work]
        tasks += asyncio.create_task(announce()), asyncio.create_task(stop.wait())
        if self._certificate is not None:
            tasks.append(asyncio.create_task(self._certificate.keep_current()))
        try:
            finished, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await self._drain()
            for task in finished:
                task.result()
        finally:
            for task in (*tasks, *(task for own in self._strangers.values() for task in own)):
                task.cancel()
            await asyncio.wait(tasks)  # they must stop using the listener before it is closed

    def _is_ready(self) -> bool:
        is_trusted = self._certificate is None or self._certificate.is_valid
        return is_trusted and self._upstream.problem is None and not self._is_stopping

    def _vacancy(self) -> Verdict:
        if self._is_stopping:
            return Verdict.STOPPING
        is_full = len(self._connections) >= self._max_connections
        return Verdict.FULL if is_full else Verdict.ACCEPTED

    async def _drain(self) -> None:
        self._is_stopping = True
        connections = list(self._connections)
        for connection in connections:
            connection.drain()
        if connections:
            closed = [connection.closed for connection in connections]
            await asyncio.wait(closed, timeout=DRAIN_TIMEOUT_S)
        for connection in list(self._connections):
            connection.close()

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)
            for connection in list(self._connections):
                connection.send_heartbeat()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await _readable(listener)
            try:
                accepted, (ip, *_) = listener.accept()
            except BlockingIOError, ConnectionError:
                continue
            except OSError:  # too many open files
                await asyncio.sleep(_ACCEPT_RETRY_DELAY_S)
                continue
            if sum(map(len, self._strangers.values())) >= MAX_STRANGERS:
                max(self._strangers.values(), key=len).pop(0).cancel()
            task = spawn(self._admit(accepted))
            self._strangers.setdefault(ip, []).append(task)
            task.add_done_callback(partial(self._forget_stranger, ip))

    def _forget_stranger(self, ip: str, task: asyncio.Task[None]) -> None:
        strangers = self._strangers.get(ip, [])
        if task in strangers:
            strangers.remove(task)
        if not strangers:
            self._strangers.pop(ip, None)

    async def _admit(self, accepted: socket.socket) -> None:
        """Run both handshakes. The connection is closed if that fails or is cancelled."""
        with suppress(OSError), accepted:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                accepted.setblocking(False)
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                await _readable(accepted)
                first_bytes = accepted.recv(len(_PROXY_HEADERS[0]), socket.MSG_PEEK)
                if first_bytes in _PROXY_HEADERS and not self._has_warned_of_proxy:
                    self._has_warned_of_proxy = True
                    log.warning("the gateway rejects the PROXY protocol: turn it off in the proxy")
                # Without TLS, a caller can still be a probe, or be told that it needs TLS.
                certificate = self._certificate if first_bytes.startswith(_TLS_HANDSHAKE) else None
                connection = Connection(self._upstream, self._admission)
                await asyncio.get_running_loop().connect_accepted_socket(
                    lambda: connection,
                    socket.socket(fileno=accepted.detach()),
                    ssl=None if certificate is None else certificate.context,
                )
                await self._register(connection)

    async def _register(self, connection: Connection) -> None:
        try:
            if await connection.admitted and self._vacancy() is Verdict.ACCEPTED:
                self._connections.add(connection)
                connection.closed.add_done_callback(lambda _: self._connections.discard(connection))
        finally:
            if connection not in self._connections:
                connection.close()


async def _readable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    readable: asyncio.Future[None] = loop.create_future()
    loop.add_reader(sock.fileno(), set_outcome, readable, None, None)
    try:
        await readable
    finally:
        loop.remove_reader(sock.fileno())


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
