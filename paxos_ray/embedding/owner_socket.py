"""The Unix socket of the process that owns an island's directory.

The socket is not in the directory, where it would break copying and file watchers and its path
could be too long. On Linux it is an abstract socket: it disappears with its process, and a private
`/tmp` does not hide it. Abstract sockets have no permissions, so each end checks the other's user
and proves that it can read the token in the `OWNER` file. On other systems, the socket is a file in
a private directory. Clients in other containers use `volume_socket` instead.
"""

import asyncio
import os
import socket
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

from paxos_ray.lines import local
from paxos_ray.lines.handshake import KEY_BYTES
from paxos_ray.storage.owner import Owner
from paxos_ray.system.files import peer_user

if TYPE_CHECKING:
    from paxos_ray.lines.line import Line

_FOLDER_PREFIX = "paxos-ray-owner-"
_SOCKET_NAME = "socket"


class Address(NamedTuple):
    """A socket's key, and its path unless it is abstract."""

    key: bytes
    path: str


def address_of(owner: Owner, file: int) -> Address:
    """Return the address of the owner that the open file describes.

    The key depends on the file's identity, so a copy of the directory does not lead to the
    original's owner.
    """
    status = os.fstat(file)
    seed = os.fsencode(f"{owner.token} {status.st_dev} {status.st_ino}")
    return Address(blake2b(seed, digest_size=KEY_BYTES).digest(), owner.socket_path)


def listen(key: bytes) -> tuple[socket.socket, str]:
    """Return a listening socket and its path, if it has one. Raises `OSError`."""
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
    """Delete the socket file and directory that `listen` created, if they still exist."""
    folder = os.path.dirname(path)
    if os.path.basename(folder).startswith(_FOLDER_PREFIX):
        with suppress(OSError):
            os.unlink(os.path.join(folder, _SOCKET_NAME))
        with suppress(OSError):
            os.rmdir(folder)


def leave_to_parent(files: Sequence[int]) -> None:
    """Release sockets in a forked child so that peers notice when the parent exits.

    The descriptors stay allocated, because their socket objects may still close them.
    """
    nothing = os.open(os.devnull, os.O_RDWR)
    for file in files:
        os.dup2(nothing, file, inheritable=False)
    os.close(nothing)


def is_trusted(connection: socket.socket) -> bool:
    """Return whether the peer is this user or root."""
    # If the user is unknown, the socket's private directory protects it.
    return peer_user(connection) in (None, 0, os.geteuid())


async def open_line(address: Address, limit_s: float) -> Line | None:
    """Open a line to an owner, or return None if it does not respond in time."""
    connection = _connect_to_file(address.path) if address.path else local.connected(address.key)
    if connection is None:
        return None
    if os.geteuid() != 0 and not is_trusted(connection):
        connection.close()
        return None
    from paxos_ray.lines.line import Line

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
