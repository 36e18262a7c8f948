"""A second socket, inside the island's directory, for clients in other containers.

The owner's usual socket is abstract, and so is visible only in its own network namespace. A socket
file works wherever the volume is mounted, but `shutil.copytree` and similar tools fail on one. The
owner therefore creates it only when a client asks for it.

To ask, a client locks one byte of the directory. That needs no write access and leaves nothing
behind. The byte is derived from the owner's key, so a request to a dead owner does not affect its
successor. All of this is specific to Linux."""

import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from pathlib import Path

from paxos_ray import system
from paxos_ray.storage.owner import OWNER
from paxos_ray.system.files import opened

NAME = f"{OWNER}.socket"

_FLOCK = struct.Struct("hhqqi0q")


def is_supported() -> bool:
    """Return whether this system supports the locks that requests use."""
    return system.LINUX and hasattr(fcntl, "F_OFD_GETLK")


@contextmanager
def requesting(directory: Path, key: bytes) -> Iterator[None]:
    """Ask the owner with this key for a socket file, for the duration of the context."""
    with ExitStack() as stack:
        if is_supported():
            with suppress(OSError):
                file = stack.enter_context(opened(directory))
                fcntl.fcntl(file, fcntl.F_OFD_SETLK, _lock(fcntl.F_RDLCK, key))
        yield


def is_requested(directory: Path, key: bytes) -> bool:
    """Return whether a client is asking the owner with this key for a socket file."""
    with suppress(OSError), opened(directory) as file:
        kind, *_ = _FLOCK.unpack(fcntl.fcntl(file, fcntl.F_OFD_GETLK, _lock(fcntl.F_WRLCK, key)))
        return bool(kind != fcntl.F_UNLCK)
    return False


def listen(directory: Path) -> socket.socket:
    """Create the socket file and listen on it. Raises `OSError`."""
    with opened(directory) as file:
        listener = socket.create_server(
            _path(file), family=socket.AF_UNIX, backlog=socket.SOMAXCONN
        )
    listener.setblocking(False)
    return listener


@contextmanager
def short_path(directory: Path) -> Iterator[str]:
    """Yield a path to the socket file that fits into a socket address. Raises `OSError`."""
    with opened(directory) as file:
        yield _path(file)


def remove(directory: Path) -> None:
    """Delete the socket file if it exists."""
    with suppress(OSError):
        (directory / NAME).unlink()


def _path(directory_file: int) -> str:
    return f"{system.PROC}/self/fd/{directory_file}/{NAME}"


def _lock(kind: int, key: bytes) -> bytes:
    offset = int.from_bytes(blake2b(key, digest_size=7).digest())  # offsets are public
    return _FLOCK.pack(kind, os.SEEK_SET, offset, 1, 0)
