"""The systems on Ray: a three-citizen island's counter and durable actor, and a plain actor."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import ray

import paxos_ray
from benchmarks.actors import tally_class
from benchmarks.bare_chain import Plain
from benchmarks.counters import CITIZENS, CheckedCounter, failover_ms, leader_pid, rate
from benchmarks.peers.system import System, each_ms, side_by_side


class Island(System):
    """A replicated counter."""

    key = "island"
    title = "paxos_ray counter"
    caption = "three citizens"
    note = f"an island of {CITIZENS} citizens"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.island = paxos_ray.launch("peers", citizens=CITIZENS, progress=False)
        stack.callback(self.island.shutdown)
        self.checked = CheckedCounter(self.island)  # raises an error if an increment is lost

    def version(self) -> str:
        """Return the installed version."""
        return paxos_ray.__version__

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        return each_ms(self.checked.increment, writes)

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients."""

        async def write() -> None:
            self.checked.expected += 1
            await self.checked.counter.increment.remote(1)

        return asyncio.run(side_by_side([write] * clients, writes))

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipelining client."""
        return rate(self.checked.pipeline, 20_000)

    def failover_ms(self) -> float:
        """Time a leader failover."""
        return failover_ms(self.island, self.checked, leader_pid)


class Durable(Island):
    """A counter in a durable actor. Shares the island of `Island`, which must be running."""

    key = "durable"
    title = "paxos_ray durable actor"
    caption = "a host and three citizens"
    note = "one actor on the same island; the failover kills the leader, not the actor's host"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.island = paxos_ray.attach("peers")
        actor: Any = self.island.actors("tallies", tally_class(0))[0]
        self.checked = CheckedCounter(self.island)
        self.checked.counter = actor
        self.checked.increment()  # waits for the host


class Actor(System):
    """A counter in one process."""

    key = "actor"
    title = "plain Ray actor"
    caption = "not replicated"
    note = "one process, not replicated: the count is lost if it dies"

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        remote: Any = ray.remote(num_cpus=0)  # handle methods are untyped
        self.actor = remote(Plain).remote()

    def version(self) -> str:
        """Return the installed version."""
        return ray.__version__

    def waits_ms(self, writes: int) -> list[float]:
        """Return the latency of each sequential write."""
        return each_ms(lambda: ray.get(self.actor.increment.remote(1)), writes)

    def together_per_s(self, clients: int, writes: int) -> float:
        """Return the throughput of concurrent clients."""

        async def write() -> None:
            await self.actor.increment.remote(1)

        return asyncio.run(side_by_side([write] * clients, writes))

    def pipelined_per_s(self) -> float:
        """Return the throughput of one pipelining client."""

        def pipeline(writes: int) -> None:
            ray.get([self.actor.increment.remote(1) for _ in range(writes)])

        return rate(pipeline, 3_000)
