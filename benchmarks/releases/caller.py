"""A process with its own Ray and island, using the release in its working directory.

The first output line lists the kinds of calls. For each kind on its input, the process prints the
median latency in ms. For `PIPELINED`, it prints the result of `_pipelined`, and for a key of
`RUN_SHAPES`, steps per second. It exits at the end of its input. The optional argument is the
island's `storage`.
"""

import sys
from functools import cache
from importlib import import_module
from pathlib import Path
from secrets import token_hex
from statistics import median
from typing import Any

import ray

import paxos_ray
from benchmarks.bare_chain import Call, Plain
from benchmarks.counters import CITIZENS, local_ray, processor_s, rate
from benchmarks.peers.system import each_ms

CALLS = 9
"""Calls per measurement. This is small because a shared machine's speed changes often."""

PIPELINED = "pipelined"
PIPELINED_CALLS, PIPELINED_ACTORS = 20_000, 1_000

RUN_SHAPES = {"steps": (200, 25), "runs": (2_000, 1)}
"""The number of runs per measurement, and the steps per run."""


def tally_class() -> type[object]:
    """Return a new class for a replicated object or for durable actors."""

    class Tally:
        def __init__(self) -> None:
            self.total = 0

        def add(self, n: int) -> int:
            self.total += n
            return self.total

        @paxos_ray.query
        def read(self) -> int:
            return self.total

    return Tally


def relay_class() -> type[object]:
    """Return a new class whose method makes five calls to an actor in another group."""

    class Relay:
        def add(self, n: int) -> None:
            context: Any = paxos_ray.context()
            tally = context.island.actors("tallies")[1]
            for _ in range(5):
                tally.add(n)

    return Relay


def _calls(island: Any) -> dict[str, Call]:
    remote: Any = ray.remote(num_cpus=0)
    plain = remote(Plain).remote()
    in_worker = ray.get(plain.__ray_call__.remote(lambda _: import_module("paxos_ray").__file__))
    for file in (paxos_ray.__file__, in_worker):
        if not Path(file).parent.samefile("paxos_ray"):
            raise RuntimeError(f"another release was imported: {file}")
    counter = island.counter("counter")
    tally = island.deploy("tally", paxos_ray.replicated(tally_class()))
    actor = island.actors("tallies", tally_class(), hosts=1)[0]
    relay = island.actors("relays", relay_class(), hosts=1)[0]
    return {
        "plain": lambda: ray.get(plain.increment.remote(1)),
        "increment": lambda: counter.increment(1),
        "value": counter.value,
        "class_call": lambda: tally.add(1),
        "class_read": tally.read,
        "actor_call": lambda: actor.add(1),
        "nested_calls": lambda: relay.add(1),
    }


@cache
def _many_actors(island: Any) -> Any:
    """Deploy the actors on first use, so that their hosts do not disturb single calls."""
    return island.actors("many tallies", tally_class(), hosts=2)


def _pipelined(actors: Any) -> tuple[float, float]:
    """Return pipelined calls per second, and the hosts' CPU time per call in µs."""

    def pipeline(calls: int) -> None:
        for response in [actors[n % PIPELINED_ACTORS].add.remote(1) for n in range(calls)]:
            response.result()

    pids = [host.pid for host in actors.status().hosts]
    before_s = processor_s(pids)
    per_s = rate(pipeline, PIPELINED_CALLS)
    return per_s, 1e6 * (processor_s(pids) - before_s) / PIPELINED_CALLS


@cache
def _jobs(island: Any) -> Any:
    """Deploy the workflows on first use, because the earliest releases do not support them."""

    def echo(number: int) -> int:
        return number

    class Job:
        @paxos_ray.workflow
        async def chain(self, steps: int) -> None:
            for number in range(steps):
                await paxos_ray.step(echo, number)

    return island.actors("jobs", Job)


def _steps_per_s(jobs: Any, runs: int, steps: int) -> float:
    def pipeline(count: int) -> None:
        for response in [jobs[token_hex(16)].chain.remote(steps) for _ in range(count)]:
            response.result()

    return steps * rate(pipeline, runs)


def main() -> None:
    """Serve requests from stdin until it is closed."""
    output = sys.stdout  # `local_ray` redirects stdout
    with local_ray():
        storage = sys.argv[1] if sys.argv[1:] else None
        island = paxos_ray.launch("releases", CITIZENS, storage=storage, progress=False)
        calls = _calls(island)
        print(*calls, file=output, flush=True)
        for kind in map(str.strip, sys.stdin):
            if kind == PIPELINED:
                print(*_pipelined(_many_actors(island)), file=output, flush=True)
            elif kind in RUN_SHAPES:
                print(_steps_per_s(_jobs(island), *RUN_SHAPES[kind]), file=output, flush=True)
            else:
                print(median(each_ms(calls[kind], CALLS)), file=output, flush=True)


if __name__ == "__main__":
    main()
