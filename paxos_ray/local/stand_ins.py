"""The running test islands, so that a router finds one by the name that its application uses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray.durable.island_actors import IslandActors

_running: list[IslandActors] = []


@contextmanager
def standing_in(island: IslandActors) -> Iterator[None]:
    """A context in which `stand_in_for` finds this test island."""
    _running.append(island)
    try:
        yield
    finally:
        _running.remove(island)


def stand_in_for(name: str) -> IslandActors | None:
    """The newest running test island with this name."""
    return next((each for each in reversed(_running.copy()) if each.name == name), None)
