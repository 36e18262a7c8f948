"""Unix sockets for lines between processes on one machine, which take half the time of TCP.

They are abstract: they have a name, but no file, and are gone with their process. The name is made
from the key of the called process. An event loop cannot open them by name on all platforms, so they
are opened here. Where the system has no such sockets, lines use TCP.
"""

from __future__ import annotations

import socket
from hashlib import blake2b

from paxos_ray.system import abstract_address


def connected(key: bytes) -> socket.socket | None:
    """A connection to the process with this key; None if it is on another machine, or has ended."""
    sock = _new_socket()
    try:
        sock.connect(_address(key))
    except OSError:
        sock.close()
        return None
    return sock


def listening(key: bytes) -> socket.socket:
    """A socket for connections to the process with this key. Raises `OSError`."""
    sock = _new_socket()
    try:
        sock.bind(_address(key))
        sock.listen(socket.SOMAXCONN)
    except OSError:
        sock.close()
        raise
    return sock


def _new_socket() -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.setblocking(False)
    return sock


def _address(key: bytes) -> str:
    digest = blake2b(key, digest_size=16, person=b"line socket").hexdigest()
    return abstract_address(f"paxos_ray/{digest}")
