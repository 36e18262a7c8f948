"""The running test islands, so that a router finds one by the name that its application uses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray.durable.island_actors import IslandActors

_running: list[tuple[str | None, IslandActors]] = []


@contextmanager
def standing_in(island: IslandActors, for_any_name: bool = False) -> Iterator[None]:
    """A context in which `stand_in_for` finds this test island."""
    entry = None if for_any_name else island.name, island
    _running.append(entry)
    try:
        yield
    finally:
        _running.remove(entry)


def stand_in_for(name: str | None) -> IslandActors | None:
    """The newest running test island with this name; with None, one that stands in for any."""
    return next((island for each, island in reversed(_running.copy()) if each == name), None)
