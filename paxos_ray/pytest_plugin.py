"""The `paxos_island` fixture, which pytest discovers when this package is installed."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from paxos_ray import _stop_assertion_rewriting

if TYPE_CHECKING:
    from paxos_ray.testing.local.island import LocalIsland


def pytest_load_initial_conftests() -> None:
    """Disable assertion rewriting if the package was imported before `pytest.main()`."""
    _stop_assertion_rewriting()


@pytest.fixture
def paxos_island() -> Iterator[LocalIsland]:
    """Provide a new, empty in-process island that does not use Ray.

    See `paxos_ray.testing.island`. `attach` and HTTP routers use this island unless the process has
    one with the name they were given.
    """
    from paxos_ray.local.stand_ins import standing_in
    from paxos_ray.testing.local.island import island  # only for tests that use it

    with island() as made, standing_in(made, for_any_name=True):
        yield made
