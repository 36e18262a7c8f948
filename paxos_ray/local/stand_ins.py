"""The running test islands, which `attach` and routers use in place of the real ones."""

from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray.durable.island_actors import IslandActors

DEFAULT_NAME = "test"
"""The default test island name."""

test_islands: list[tuple[str | None, IslandActors]] = []


@contextmanager
def standing_in(island: IslandActors, for_any_name: bool = False) -> Iterator[None]:
    """Make `stand_in_for` find this test island inside the block."""
    entry = None if for_any_name else island.name, island
    test_islands.append(entry)
    try:
        yield
    finally:
        test_islands.remove(entry)


def stand_in_for(name: str | None) -> IslandActors | None:
    """Return the newest running test island with this name.

    If `name` is None, returns one that stands in for any name.
    """
    return next((island for each, island in reversed(test_islands.copy()) if each == name), None)
