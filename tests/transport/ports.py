"""Ports on this machine that never answer."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from paxos_ray.transport.probes import MIN_TIMEOUT_S, Port


@contextmanager
def port(silent: bool = False) -> Iterator[Port]:
    """A port whose process never answers. If it is `silent`, nor does the system: Linux drops
    connections while the backlog is full."""
    with ExitStack() as stack:
        server = socket.create_server(("127.0.0.1", 0), backlog=0 if silent else 16)
        address = stack.enter_context(server).getsockname()
        if silent:
            stack.enter_context(socket.create_connection(address))
        yield Port(address, 4 * MIN_TIMEOUT_S)
