"""A real island does the same as one in the process of a test."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from paxos_ray import Island, UnknownIsland, attach, launch, testing
from tests.testing.both import PROGRAMS

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    made = launch("as in tests")
    yield made
    made.shutdown()


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.__name__)
def test_a_program_works(island: Island, program: Callable[[Any], None]) -> None:
    program(island)


def test_attach_finds_a_test_island_whose_name_the_cluster_lacks(island: Island) -> None:
    with testing.island("only in tests") as local, testing.island(island.name) as namesake:
        assert attach(local.name) is local
        assert attach(island.name) is not namesake
        with pytest.raises(UnknownIsland):
            attach("nowhere")
