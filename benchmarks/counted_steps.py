"""The program that `instructions` profiles: concurrent ten-step runs.

Callgrind dumps its count whenever `MARK` is called. The program prints which component each count
belongs to.
"""

import gc
import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

import paxos_ray
from paxos_ray.durable.runtime import activations

MARK = "getppid"
"""A C library function that nothing else calls."""

PARTIES = "host", "store"
STEPS = 10
WARM_UP_RUNS = 5


def echo(number: int) -> int:
    """The step function."""
    return number


class Job:
    """The durable actor."""

    @paxos_ray.workflow
    async def chain(self) -> None:
        """Run the steps sequentially."""
        for number in range(STEPS):
            await paxos_ray.step(echo, number)


def _run_jobs(lockstep: Any, jobs: Any, keys: range) -> None:
    for response in [jobs[key].chain.remote() for key in keys]:
        response.result()
    lockstep.settle()


def free_ended_runs() -> None:
    """Do the work of the host thread that `lockstep` omits, and collect garbage."""
    ended = activations._to_unwind()  # noqa: SLF001 - replaces that thread
    while not ended.empty():
        ended.get().unwind()
    gc.collect()


def begin_counting() -> None:
    """Turn on instrumentation, which starts disabled because it is much slower."""
    command = ["vgdb", "--max-invoke-ms=0", f"--pid={os.getpid()}", "instrumentation", "on"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as vgdb:
        while vgdb.poll() is None:  # valgrind responds only while the program is running
            pass
        if vgdb.returncode:
            sys.exit(f"cannot turn on callgrind's counting: {vgdb.communicate()[0].decode()}")


def main(runs: int) -> None:
    """Profile `runs` runs. The `lockstep` module must match the imported release."""
    lockstep = import_module("lockstep").Lockstep()
    jobs = lockstep.island.actors("jobs", Job, hosts=1)
    _run_jobs(lockstep, jobs, range(-WARM_UP_RUNS, 0))
    free_ended_runs()
    gc.freeze()
    owners = []

    def counted(party: str, work: Callable[[], None]) -> None:
        os.getppid()
        work()
        os.getppid()
        owners.extend(["others", party])

    for name in PARTIES:
        party = getattr(lockstep, name)
        party.work = partial(counted, name, party.work)
    begin_counting()
    _run_jobs(lockstep, jobs, range(runs))
    counted("host", free_ended_runs)
    print(json.dumps(owners), flush=True)  # noqa: T201
    os._exit(0)  # a normal interpreter shutdown would be slow


if __name__ == "__main__":
    main(int(sys.argv[1]))
