"""The fixture `paxos_island`, which pytest finds by itself where this package is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from paxos_ray.testing.local.island import LocalIsland


@pytest.fixture
def paxos_island() -> Iterator[LocalIsland]:
    """A new, empty island in this process, without Ray: see `paxos_ray.testing.island`."""
    from paxos_ray.testing.local.island import island  # only for tests that use it

    with island() as made:
        yield made
