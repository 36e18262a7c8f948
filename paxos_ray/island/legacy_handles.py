"""Unpickles handles from releases up to 0.2.0, which refer to these functions by name.

Each function returns a handle bound to the pickled handle's island. Calls through it raise
`IslandShutDown` if no island has that name anymore, or `IslandReplaced` if a different one does.
Every function can raise `RayNotInitialised`.
"""

from collections.abc import Mapping
from typing import Any

from paxos_ray.handles.counter import Counter
from paxos_ray.handles.objects import Handle
from paxos_ray.island.island import Island
from paxos_ray.transport.registry import connect
from paxos_ray.wire.signing import Credentials


def enter(name: str, credentials: Credentials) -> Island:
    """Return the island `name`."""
    return Island(name, connect(name, credentials))


def counter(island: str, name: str, credentials: Credentials) -> Counter:
    """Return the island's counter `name`."""
    return enter(island, credentials).counter(name)


def deployed(
    island: str, object: str, about: Mapping[str, Any], credentials: Credentials
) -> Handle[Any]:
    """Return the deployed object named `object`. `about` describes its class and methods."""
    return Handle(connect(island, credentials), object, about)


def standard(island: str, kind: str, name: str, credentials: Credentials) -> Any:
    """Return the standard object `name` of the given `kind`, such as `"map"`."""
    return getattr(enter(island, credentials), kind)(name)
