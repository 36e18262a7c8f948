"""`--address FOLDER`: targets the embedded islands in a directory instead of a cluster."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import paxos_ray
from paxos_ray.cli import gateways
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import err, say
from paxos_ray.cli.signals import exit_on_interrupt
from paxos_ray.wire.addresses import is_folder as is_folder

if TYPE_CHECKING:
    from paxos_ray.remote_clients.stored_folder import StoredFolder

current: StoredFolder | None = None
"""The directory that the running command uses, if any."""

_announced: set[str] = set()


@contextmanager
def opened(address: str) -> Iterator[StoredFolder]:
    """Make this directory `current` while in the context. Raises `CommandError`."""
    global current
    with exit_on_interrupt():
        from paxos_ray.remote_clients.stored_folder import StoredFolder
    folder = StoredFolder(address)
    if not os.path.isdir(folder.path):
        raise CommandError(
            f"there is no directory {folder.path}. --address takes the `storage` of an embedded "
            "island, or a Ray cluster as HOST:PORT",
            Exit.NO_CLUSTER,
        )
    if folder.is_of_one_island and not folder.islands():
        parent = shlex.quote(str(folder.path.resolve().parent))
        raise CommandError(
            f"{folder.path} contains a single island's files. Pass the directory that the program "
            f"passes to embed: --address {parent}",
            Exit.NO_CLUSTER,
        )
    current = folder
    try:
        yield folder
    finally:
        current = None
        _announced.clear()
        folder.close()


def attach(name: str, secret: bytes | None) -> paxos_ray.Island:
    """Attach to the named island in the directory, gateway or cluster that is in use."""
    if gateways.current is not None:
        return gateways.attach(name, secret)
    if (folder := current) is None:
        return paxos_ray.attach(name, secret=secret)
    island = folder.attach(name, secret)
    if err.is_terminal:
        announce_stop(name)
    return island


def announce_stop(name: str) -> None:
    """Tell the user, once per command, if `lacks_program` is true."""
    if name not in _announced and lacks_program(name):
        _announced.add(name)
        say(f"No program is running the island {name}, so its runs and timers wait.", "yellow")


def islands() -> list[str]:
    """List the island names in the `current` directory or on the connected cluster."""
    if gateways.current is not None:
        raise CommandError("a gateway does not list its island: pass the name", Exit.USAGE)
    return paxos_ray.islands() if current is None else current.islands()


def lacks_program(name: str) -> bool:
    """Return whether an attached island is in `current` and no program is running it."""
    return current is not None and not current.has_program(name)


def require_program(name: str, work: str, advice: str = "start it first") -> None:
    """Raise `CommandError` if `lacks_program` is true. `work` names the operation."""
    if lacks_program(name):
        raise CommandError(
            f"{work} needs the program that embeds island {name!r}, which is not running: {advice}",
            Exit.REFUSED,
        )


def refuse(address: str | None, message: str, *more: str, code: Exit = Exit.REFUSED) -> None:
    """Raise `CommandError` with these lines if the address is a directory.

    A gateway cannot do what a directory cannot, so it is rejected too.
    """
    gateways.refuse(address)
    if is_folder(address):
        with opened(address):  # a mistyped address gets its own error
            raise CommandError(message, code, *more)


def require_cluster(address: str | None, command: str, name: str) -> None:
    """Raise `CommandError` if a command that requires Ray was given a directory."""
    refuse(
        address,
        f"{command} needs a Ray cluster, but {address} is a directory of embedded islands. To run "
        f"{name!r} on Ray with all its data, replace the program's call to embed with:",
        f"    paxos_ray.launch({name!r}, storage={address!r}, citizens=3)",
    )
