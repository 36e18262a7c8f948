"""Each event keeps the manual's promises to the callers of an island on Ray."""

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.ray,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def test_cell(cell, run_cell):
    run_cell(cell)
