"""`--address paxos-ray://HOST:PORT`: targets the island behind a gateway."""

from collections.abc import Iterator
from contextlib import contextmanager

import paxos_ray
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.wire.addresses import is_gateway, parse_gateway

CONNECT_TIMEOUT_S = 3.0
"""How long a command's first connection is retried. After that, it waits like any client."""

current: str | None = None
"""The URL that the running command uses, if any."""

_attached: set[str] = set()


@contextmanager
def opened(address: str) -> Iterator[str]:
    """Make this gateway `current` while in the context. Raises `CommandError`."""
    global current
    try:
        current = parse_gateway(address).url
    except paxos_ray.InvalidArgument as error:
        raise CommandError(str(error), Exit.USAGE) from None
    try:
        yield current
    finally:
        current = None
        _attached.clear()


def attach(name: str, secret: bytes | None) -> paxos_ray.Island:
    """Attach to an island through the `current` gateway. Raises `CommandError` if it is down."""
    if name not in _attached:
        from paxos_ray.remote_clients.island import await_gateway

        assert current is not None
        try:
            await_gateway(name, current, secret, CONNECT_TIMEOUT_S)
        except paxos_ray.NoQuorum as error:
            raise CommandError(str(error), Exit.NO_CLUSTER) from None
        _attached.add(name)
    return paxos_ray.attach(name, address=current, secret=secret)


def refuse(address: str | None) -> None:
    """Raise `CommandError` if a command that clients cannot perform was given a gateway."""
    if is_gateway(address):
        raise CommandError(
            "this command does not work through a gateway: run it on the island's Ray cluster",
            Exit.REFUSED,
        )
