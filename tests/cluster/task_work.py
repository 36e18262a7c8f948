"""Ray tasks and actors that hold or wait for standard objects, for `Client.call`."""

from typing import Any

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import paxos_ray
from tests.support.soon import SOON_S, until

_consumers: list[Any] = []
_queues: list[Any] = []  # `attach` would need the head


@ray.remote(num_cpus=0)
class Holder:
    def acquire(self, lock):
        self.lock = lock
        lock.acquire()


def hand_over_from_killed_actor(name: str, node: str) -> None:
    """Kill a lock's holder on that node, and wait until the lock is granted again."""
    lock = paxos_ray.attach(name).lock(node)
    holder = Holder.options(
        scheduling_strategy=NodeAffinitySchedulingStrategy(node, False)
    ).remote()
    ray.get(holder.acquire.remote(lock), timeout=SOON_S)
    ray.kill(holder)
    lock.release(lock.acquire(timeout_s=SOON_S))


@ray.remote(num_cpus=1)
def consume(queue, started):
    started.increment()
    with queue.taking() as job:
        return job.value


def start_consumers(name: str) -> int:
    """Fill this node with twice as many waiting tasks as it has CPUs, and return their number."""
    island = paxos_ray.attach(name)
    node = ray.get_runtime_context().get_node_id()
    (cpus,) = (record["Resources"]["CPU"] for record in ray.nodes() if record["NodeID"] == node)
    here = consume.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, False))
    queue, started = island.queue("jobs"), island.counter("started")
    free = ray._private.state.available_resources_per_node()[node]["CPU"]
    count = int(free + cpus)
    _consumers[:] = [here.remote(queue, started) for _ in range(count)]
    until(lambda: started.value() == count)
    _queues[:] = [queue]
    return count


def feed_consumers() -> list[int]:
    """Put an item for each consumer, and return the items that they took."""
    (queue,) = _queues
    for number in range(len(_consumers)):
        queue.put(number)
    return sorted(ray.get(_consumers, timeout=SOON_S))
