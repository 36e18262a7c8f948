"""What a citizen needs to know about the process it runs in."""

from collections.abc import Callable
from typing import NamedTuple

from paxos_ray.wire.reports import RayAddress


class Surroundings(NamedTuple):
    """A citizen's process: a Ray actor, or the program that embeds its island."""

    node: str
    """The node's ID."""
    address: str
    """The node's address."""
    ray_address: RayAddress | None
    """The address at which Ray reaches the process."""
    was_restarted: bool
    """Whether Ray restarted this citizen."""
    is_guest: bool
    """Whether the process is a user's program.

    Such a process has already locked the directory and must not be forked.
    """
    end: Callable[[str], None]
    """Stops the citizen for the given reason. It must not respond or write afterward."""
    kept_level: int | None = None
    """The cluster's copy of `Settings.kept_level`, if it has one. See `citizen.kept_level`."""
