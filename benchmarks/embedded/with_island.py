"""The island program. See `Program`.

Runs as the worker for the folder in its first argument, or as a client if the second is `client`.
"""

# ruff: noqa: T201 - the benchmark reads its output

import asyncio
import os
import sys
from time import perf_counter, process_time

import paxos_ray

KEEP_RUNS_S = 365 * 86_400  # a filled folder can be reused


def increment(number: int) -> int:
    """The step."""
    return number + 1


class Account:
    """The actor class. Each run gets its own actor."""

    @paxos_ray.workflow
    async def count(self, steps: int) -> int:
        """Run the steps sequentially."""
        number = 0
        for _ in range(steps):
            number = await paxos_ray.step(increment, number)
        return number

    @paxos_ray.workflow
    async def sleep(self) -> None:
        """Outlast the benchmark."""
        await asyncio.sleep(86_400)


def run(steps: int) -> float:
    """Return the duration of one run, in seconds."""
    key = os.urandom(16).hex()
    began = perf_counter()
    assert accounts[key].count(steps) == steps
    return perf_counter() - began


def add_group(sleepers: int) -> int:
    """Deploy another group with the given number of sleeping runs."""
    group = island.actors(f"group-{os.urandom(4).hex()}", Account, progress=False)
    starts = [group[key].sleep.start.remote() for key in range(sleepers)]
    return len(paxos_ray.gather(*starts).result())


def copy(count: int) -> int:
    """Add copies of the last run."""
    from benchmarks.disk.copied_runs import RunCopier

    RunCopier(island).add(count)
    island.shutdown(3_600)  # a normal exit would not wait for this checkpoint
    return count


def ended_runs() -> int:
    """Return the number of completed runs that the island retains."""
    return accounts.status().runs["completed"]


def processor_s() -> float:
    """Return the CPU time of all threads."""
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
