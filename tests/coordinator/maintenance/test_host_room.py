"""Ray tells whether a new actor waits for the resources of an old one."""

import asyncio
import time

import pytest
import ray

from paxos_ray.coordinator.maintenance.host_placement import host_in_the_way
from paxos_ray.transport.probes import process_answers
from paxos_ray.transport.ray_internals import actor_record
from tests.support.soon import SOON_S, until


@pytest.mark.slow
def test_an_old_host_is_in_the_way_only_if_stopping_it_frees_capacity(cluster: str) -> None:
    @ray.remote(num_cpus=0)
    class Slow:
        def __init__(self):
            time.sleep(600)

    actors = []

    def start(share: float, **options):
        memory = int(share * ray.cluster_resources()["memory"])
        actors.append(Slow.options(memory=memory, name=f"room-{len(actors)}", **options).remote())
        return actors[-1]

    try:
        old, slow = {"small": start(0.1), "large": start(0.4)}, start(0.4)
        until(lambda: all(asyncio.run(actor_record(each)).address for each in actors))
        assert asyncio.run(process_answers(asyncio.run(actor_record(slow)).address, SOON_S))
        impossible, huge, waiting = start(0.4, resources={"none": 1}), start(0.9), start(0.4)
        until(lambda: asyncio.run(host_in_the_way(waiting, old)) == "large")
        for new in (slow, impossible, huge):
            assert asyncio.run(host_in_the_way(new, old)) is None
    finally:
        for actor in reversed(actors):
            ray.kill(actor)
