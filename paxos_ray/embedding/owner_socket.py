"""The Unix socket of the process that has an island's directory.

It does not lie in the directory, where copies and file watchers would stumble over it, and where
its path could be too long. On Linux it is abstract: it ends with its process, and a private `/tmp`
does not hide it. Such a socket has no permissions, so both ends check the other's user, and prove
that they could read the token in the file `OWNER`. Elsewhere it is a file in a private folder.
Clients in other containers use `volume_socket` instead."""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple

from paxos_ray.embedding.owner_record import Owner
from paxos_ray.lines import local
from paxos_ray.lines.handshake import KEY_BYTES
from paxos_ray.lines.line import Line
from paxos_ray.system import peer_user

_FOLDER_PREFIX = "paxos-ray-owner-"
_SOCKET_NAME = "socket"


class Address(NamedTuple):
    """The key of a socket, and its path unless it is abstract."""

    key: bytes
    path: str


def address_of(owner: Owner, file: int) -> Address:
    """The address of the `owner` that this open file describes. The key depends on the file itself,
    so that a copy of the directory does not lead to the owner of the original."""
    status = os.fstat(file)
    seed = os.fsencode(f"{owner.token} {status.st_dev} {status.st_ino}")
    return Address(blake2b(seed, digest_size=KEY_BYTES).digest(), owner.socket_path)


def listen(key: bytes) -> tuple[socket.socket, str]:
    """A listening socket, and its path if it has one. Raises `OSError`."""
    with suppress(OSError):
        return local.listening(key), ""
    path = os.path.join(tempfile.mkdtemp(prefix=_FOLDER_PREFIX), _SOCKET_NAME)
    try:
        listener = socket.create_server(path, family=socket.AF_UNIX)
    except OSError:
        remove(path)
        raise
    listener.setblocking(False)
    return listener, path


def remove(path: str) -> None:
    """Delete the file and the folder of a socket that `listen` has made, if they are left."""
    folder = os.path.dirname(path)
    if os.path.basename(folder).startswith(_FOLDER_PREFIX):
        with suppress(OSError):
            os.unlink(os.path.join(folder, _SOCKET_NAME))
        with suppress(OSError):
            os.rmdir(folder)


def leave_to_parent(files: Sequence[int]) -> None:
    """Let go of sockets in a forked child, so that their peers notice when the parent exits. The
    descriptors stay in use, since their objects may still close them."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for file in files:
        os.dup2(nothing, file, inheritable=False)
    os.close(nothing)


def is_trusted(connection: socket.socket) -> bool:
    """Whether the other end belongs to this user, or to root."""
    return peer_user(connection) in (None, 0, os.geteuid())  # with None, its folder is private


async def open_line(address: Address, limit_s: float) -> Line | None:
    """A line to the owner with this address; None if that does not answer within the time."""
    connection = _connect_to_file(address.path) if address.path else local.connected(address.key)
    if connection is None:
        return None
    if os.geteuid() != 0 and not is_trusted(connection):
        connection.close()
        return None
    line = Line(("", 0, address.key))
    with suppress(OSError):
        await asyncio.get_running_loop().create_unix_connection(lambda: line, sock=connection)
        await asyncio.wait([line.ready], timeout=limit_s)
        if line.methods:
            return line
        line.close()
    return None


def _connect_to_file(path: str) -> socket.socket | None:
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.setblocking(False)
    try:
        connection.connect(path)
    except OSError:
        connection.close()
        return None
    return connection
