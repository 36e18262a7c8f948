"""Fixtures for the tests of `check_runs`."""

from collections.abc import Iterator

import pytest

from paxos_ray import testing
from tests.durable import outside


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island(replay=False) as made:  # its hosts do only what real ones do
        yield made
    outside.end_test()
