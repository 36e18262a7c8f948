from collections.abc import Iterator

import pytest

from paxos_ray import testing
from tests.durable import outside
from tests.durable.checking.programs import program  # noqa: F401 - a fixture
from tests.durable.orders import deploy, start  # noqa: F401 - fixtures
from tests.durable.shops import has_room, shops  # noqa: F401 - fixtures
from tests.durable.source.projects import project  # noqa: F401 - a fixture


@pytest.fixture
def island() -> Iterator[testing.LocalIsland]:
    with testing.island() as made:
        yield made
    outside.end_test()


@pytest.fixture(autouse=True, scope="module")
def clean_outside() -> Iterator[None]:
    """Keep a test that creates its own island from leaving notes for the next file."""
    yield
    outside.reset()
