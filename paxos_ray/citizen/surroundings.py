"""What a citizen needs to know of the process in which it runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from paxos_ray.wire.reports import RayAddress


class Surroundings(NamedTuple):
    """The process of a citizen: a Ray actor, or the program that embeds its island."""

    node: str
    """The id of its node."""
    address: str
    """The address of its node."""
    ray_address: RayAddress | None
    """Where Ray reaches the process."""
    was_restarted: bool
    """Whether Ray has started this citizen again."""
    is_guest: bool
    """Whether the process is a user's program. That has locked the directory already, and must not
    be forked."""
    end: Callable[[str], None]
    """Ends the citizen for this reason. It must answer and write nothing afterwards."""
