"""A real island does the same as one in the process of a test."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from paxos_ray import Island, launch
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
