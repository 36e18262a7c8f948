"""Checks whether a process lives even if its Python interpreter is blocked, through Ray's gRPC
port.

Every process of Ray has such a port, served by threads that do not need the interpreter. A gRPC
server greets each new connection, unless the process is stopped or dead, or its node is cut off.
Ray's own calls use the same port, so if those get through, this check does.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Any

import ray

from paxos_ray.wire.reports import RayAddress

log = logging.getLogger("paxos_ray")

_HELLO = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The start of an HTTP/2 connection: the preface and empty settings."""


def own_address() -> RayAddress | None:
    """The address of this process; None if Ray does not give it."""
    try:
        from ray.core.generated import common_pb2

        messages: Any = common_pb2  # type checkers do not know its types, created at import
        address = messages.Address()
        address.ParseFromString(ray.put(None).owner_address())
        return (str(address.ip_address), int(address.port)) if address.port else None
    except Exception as error:  # noqa: BLE001 - none of this is a public interface of Ray
        log.warning("cannot get this process's port from Ray: %s", error)
        return None


async def process_answers(address: RayAddress, limit_s: float) -> bool:
    """Whether the process at address `address` answers within `limit_s` seconds."""
    try:
        async with asyncio.timeout(limit_s):
            reader, writer = await asyncio.open_connection(*address)
            try:
                writer.write(_HELLO)
                # Any reaction counts: with TLS, Ray may close the connection.
                with contextlib.suppress(ConnectionError):
                    await reader.read(1)
                return True
            finally:
                writer.transport.abort()
    except (OSError, TimeoutError):
        return False
