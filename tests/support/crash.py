"""Kills an island as if its cluster were lost."""

import contextlib

import ray

from paxos_ray.transport.killed_actors import await_exit
from paxos_ray.transport.ray_calls import find_named, names
from tests.support.soon import until


def crash(island: str) -> None:
    """Kill all of the island's actors and wait until their names are free."""

    def gone() -> bool:
        left = sorted(names(island), reverse=True)  # the coordinator before the citizens
        actors = [actor for each in left if (actor := find_named(each, island)) is not None]
        for actor in actors:
            with contextlib.suppress(ValueError):
                ray.kill(actor)
        await_exit(actors)
        return not left

    until(gone)
