"""Functions that unpickle handles of releases up to 0.2.0. The pickles refer to them by name.

Each returns a handle of the island that the pickled handle belonged to. Its calls raise
`IslandShutDown` if no island has the name any more, and `IslandReplaced` if another one has. All
functions raise `RayNotInitialised`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos_ray.handles.counter import Counter
from paxos_ray.handles.objects import Handle
from paxos_ray.island.island import Island
from paxos_ray.transport.registry import connect
from paxos_ray.wire.signing import Credentials


def enter(name: str, credentials: Credentials) -> Island:
    """The island `name`."""
    return Island(name, connect(name, credentials))


def counter(island: str, name: str, credentials: Credentials) -> Counter:
    """The counter `name` of the island."""
    return enter(island, credentials).counter(name)


def deployed(
    island: str, object: str, about: Mapping[str, Any], credentials: Credentials
) -> Handle[Any]:
    """The deployed object named `object`. `about` describes its class and methods."""
    return Handle(connect(island, credentials), object, about)


def standard(island: str, kind: str, name: str, credentials: Credentials) -> Any:
    """The standard object `name` of the given `kind`, such as `"map"`."""
    return getattr(enter(island, credentials), kind)(name)
