"""A counter that stays exact while its leader is killed and its island grows and shrinks."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import ray

import paxos_ray

ray.init(include_dashboard=False)
island = paxos_ray.launch("harbour", citizens=3)
ships = island.counter("ships")

print("one ship:", ships.increment.remote(1).result(timeout_s=10))

responses = [ships.increment.remote(1) for _ in range(1_000)]  # these calls do not block
print("a thousand more:", responses[-1].result(timeout_s=10))

leader = island.status().citizens[0]
os.kill(leader.pid, signal.SIGKILL)
print(
    f"killed the leader {leader.id}; one more ship:", ships.increment.remote(1).result(timeout_s=30)
)
print("now", island.government().leader, "is the leader, and the count is", ships.value())

expected = ships.value()
with ThreadPoolExecutor() as background:
    for size in (5, 3):
        scaling = background.submit(island.scale, size)
        while not scaling.done():
            ships.increment(1)
            expected += 1
        citizens = len(scaling.result().citizens)
        print(f"scaled to {citizens} citizens; the count is {ships.value()} (expected {expected})")

island.shutdown()
