from __future__ import annotations

from collections.abc import Iterator

import pytest

from paxos_ray import testing
from tests.durable import outside


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as made:
        yield made
    outside.end_test()
