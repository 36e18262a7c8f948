"""Unix sockets for lines within one machine, which have half the latency of TCP.

The sockets are abstract: they have a name but no file, and disappear with their process. The name
is derived from the server process's key. They are opened here because an event loop cannot open
them by name on every platform. Lines fall back to TCP on systems without abstract sockets.
"""

import socket
from hashlib import blake2b

from paxos_ray.system.files import abstract_address


def connected(key: bytes) -> socket.socket | None:
    """Connect to the process with `key`. Returns None if it is remote or has exited."""
    sock = _new_socket()
    try:
        sock.connect(_address(key))
    except OSError:
        sock.close()
        return None
    return sock


def listening(key: bytes) -> socket.socket:
    """Return a listening socket for the process with `key`. Can raise `OSError`."""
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
