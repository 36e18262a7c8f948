"""No actor or task of an island joins the placement group of its caller."""

import pytest
import ray
from ray.util import get_current_placement_group, placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

import paxos_ray
from paxos_ray.island.ray_cluster import start
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow


def in_group() -> bool:
    return get_current_placement_group() is not None


class Single:
    def in_group(self) -> bool:
        return in_group()


def trial(name: str) -> list[bool]:
    """Launch an island. Returns whether this task, a singleton and a new task are in a group."""
    island = paxos_ray.launch(name)
    island.counter("count").increment(1, timeout_s=SOON_S)
    single = island.singleton("single", Single, ray_options={"num_cpus": 0})
    task = start(in_group, num_cpus=0)
    return [in_group(), ray.get(single.in_group.remote()), task.result(SOON_S)]


def test_an_island_outlives_the_placement_group_of_its_caller(name: str) -> None:
    group = placement_group([{"CPU": 1}])
    capturing = PlacementGroupSchedulingStrategy(group, placement_group_capture_child_tasks=True)
    try:
        task = ray.remote(trial).options(scheduling_strategy=capturing).remote(name)
        assert ray.get(task, timeout=2 * SOON_S) == [True, False, False]
        before = paxos_ray.attach(name).government()
    finally:
        remove_placement_group(group)
    island = paxos_ray.attach(name)
    assert island.counter("count").increment(1, timeout_s=SOON_S) == 2
    assert set(island.settled(SOON_S).government.citizens) == set(before.citizens)
