"""The fixture `paxos_island`, which pytest finds by itself where this package is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from paxos_ray import _stop_assertion_rewriting

if TYPE_CHECKING:
    from paxos_ray.testing.local.island import LocalIsland


def pytest_load_initial_conftests() -> None:
    """Stop the rewriting for a program that has imported the package before `pytest.main()`."""
    _stop_assertion_rewriting()


@pytest.fixture
def paxos_island() -> Iterator[LocalIsland]:
    """A new, empty island in this process, without Ray: see `paxos_ray.testing.island`. `attach`
    and HTTP routers use it, unless this process has an island with the name that they were given.
    """
    from paxos_ray.local.stand_ins import standing_in
    from paxos_ray.testing.local.island import island  # only for tests that use it

    with island() as made, standing_in(made, for_any_name=True):
        yield made
