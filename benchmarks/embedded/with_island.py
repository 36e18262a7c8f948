"""The worker of the folder in its first argument, or with `client` a client. See `Program`."""

# ruff: noqa: T201 - the benchmark reads its output

from __future__ import annotations

import asyncio
import os
import sys
from time import perf_counter, process_time

import paxos_ray

KEEP_RUNS_S = 365 * 86_400  # a filled folder is used again


def increment(number: int) -> int:
    """The step."""
    return number + 1


class Account:
    """Each run has an actor of its own."""

    @paxos_ray.workflow
    async def count(self, steps: int) -> int:
        """Take one step after the other."""
        number = 0
        for _ in range(steps):
            number = await paxos_ray.step(increment, number)
        return number

    @paxos_ray.workflow
    async def sleep(self) -> None:
        """Outlast the benchmark."""
        await asyncio.sleep(86_400)


def run(steps: int) -> float:
    """The seconds of one run."""
    key = os.urandom(16).hex()
    began = perf_counter()
    assert accounts[key].count(steps) == steps
    return perf_counter() - began


def add_group(sleepers: int) -> int:
    """Deploy a further group, with this many sleeping runs."""
    group = island.actors(f"group-{os.urandom(4).hex()}", Account, progress=False)
    starts = [group[key].sleep.start.remote() for key in range(sleepers)]
    return len(paxos_ray.gather(*starts).result())


def copy(count: int) -> int:
    """Add copies of the last run."""
    from benchmarks.disk.copied_runs import RunCopier

    RunCopier(island).add(count)
    island.shutdown(3_600)  # the end of a program would not wait for this checkpoint
    return count


def ended_runs() -> int:
    """The number of completed runs that the island keeps."""
    return accounts.status().runs["completed"]


def processor_s() -> float:
    """The processor time of all threads."""
    return process_time()


if __name__ == "__main__":
    accounts: paxos_ray.Actors[Account]
    if sys.argv[2:] == ["client"]:
        island = paxos_ray.attach("benchmark", storage=sys.argv[1])
        accounts = island.actors("accounts")
    else:
        island = paxos_ray.embed("benchmark", storage=sys.argv[1])
        accounts = island.actors("accounts", Account, keep_runs_s=KEEP_RUNS_S, progress=False)
    print(run(1), flush=True)
    for line in sys.stdin:
        function, *arguments = line.split()
        print(globals()[function](*map(int, arguments)), flush=True)
