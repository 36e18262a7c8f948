"""A few seeds of `bursts`, and those kinds whose trouble needs a real host at their full size."""

import pytest

import paxos_ray
from tests.hosting import bursts

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]


def test_an_island_gets_through_bursts(name, tmp_path):
    island = paxos_ray.launch(name, storage=tmp_path)
    bursts.deploy(island)
    bursts.run(island, "full", {"subprocesses": 1, "sleepers": 1, "timers": 0.3})
    for seed in (0, 2, 4, 7):
        bursts.run(island, f"seed {seed}", bursts.draw(seed))
