"""Opens the port of a command that runs a server."""

import socket
from ipaddress import ip_address

from paxos_ray.cli.exit_codes import CommandError, Exit


def is_loopback(address: str) -> bool:
    """Return whether a hostname or IP address always refers to this machine."""
    try:
        return ip_address(address.strip("[]")).is_loopback
    except ValueError:
        return address.lower() == "localhost"


def bind(listen: str, port: int) -> socket.socket:
    """Return a socket that listens on this address. Raises `CommandError`."""
    family = socket.AF_INET6 if ":" in listen else socket.AF_INET
    address = listen.strip("[]"), port
    try:
        listener = socket.create_server(address, family=family, backlog=socket.SOMAXCONN)
    except OSError as error:
        raise CommandError(f"port {port} cannot be used: {error.strerror}", Exit.REFUSED) from None
    # Connections inherit this. Without it, each body would wait 40 ms behind its headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener
