"""A process with its own Ray and stored island, using the release in its working directory.

The arguments are a directory and `Limits.cache_bytes`. Each input line names a `Subject` method and
a number of runs. The process prints each result as a line of JSON, and exits at the end of its
input.
"""

import asyncio
import json
import sys
from collections.abc import Callable
from pathlib import Path
from secrets import token_hex
from time import perf_counter, sleep, time_ns
from typing import Any

import ray

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.disk.copied_runs import RunCopier
from benchmarks.disk.workload import LIMIT_S, new_keys, produce
from benchmarks.short_runs import replay
from paxos_ray.transport.ray_calls import actors_of

BATCH = 250
CALLERS = 64
RESULT_BYTES = 16

_KEEP_S = 10.0  # the minimum allowed


class Job:
    """An actor without attributes."""

    @paxos_ray.workflow
    async def job(self) -> int:
        """Run one step with a small result."""
        return len(await paxos_ray.step(produce, RESULT_BYTES))


class Subject:
    """The island under test.

    Call `fill` first and `replayed` last. The other methods return runs per second.
    """

    def __init__(self, directory: Path, cache_bytes: int) -> None:
        self._copy = directory / "copy"
        self._cache_bytes = cache_bytes
        self._island = paxos_ray.launch(
            "short",
            1,
            storage=directory,
            parliament_floor=1,
            limits=paxos_ray.Limits(cache_bytes=cache_bytes),
            timeout_s=LIMIT_S,
            progress=False,
        )
        (self._founder,) = self._island.status().citizens
        self._accounts = self._deploy("accounts")
        self._recorded: dict[str, list[Any]] = {}

    def fill(self, runs: int) -> None:
        """Add copies of a real run, and then the other citizens."""
        self.one_caller(1)
        RunCopier(self._island).add(runs)
        self._island.scale(CITIZENS, timeout_s=LIMIT_S, progress=False)
        self.batches(min(runs // 10, 2 * BATCH))  # the hosts claim their slots again
        source = Path(f"{self._founder.storage_file}-state")
        if not source.exists():
            raise RuntimeError("the runs are still in memory: add more, or lower --cache-bytes")
        sleep(2)  # let any running checkpoint finish
        self._in_founder(replay.begin_recording)
        self._island.counter("entries").increment()
        replay.copy_state_file(source, self._copy)

    def batches(self, runs: int) -> float:
        """Start runs in batches, without waiting for each one."""
        return _batches_per_s(self._accounts, new_keys(runs))

    def ascending(self, runs: int) -> float:
        """Run `batches` with time-ordered keys, and finish the recording."""
        self._recorded["random"] = self._in_founder(replay.take_recorded)
        now = time_ns()
        per_s = _batches_per_s(self._accounts, [f"{now + each:032x}" for each in range(runs)])
        self._recorded["ascending"] = self._in_founder(replay.take_recorded)
        return per_s

    def many_callers(self, runs: int) -> float:
        """Have `CALLERS` callers each start runs with an ID and wait for each result."""
        return asyncio.run(self._waiting_per_s(runs, CALLERS))

    def one_caller(self, runs: int) -> float:
        """Run the `many_callers` workload with a single caller."""
        return asyncio.run(self._waiting_per_s(runs, 1))

    def expiring(self, runs: int) -> float:
        """Run `batches` in another group, whose older runs are expiring."""
        group = self._deploy("expiring", keep_runs_s=_KEEP_S)
        began = perf_counter()
        while perf_counter() - began < _KEEP_S:
            _batches_per_s(group, new_keys(min(runs, 2 * BATCH)))
        per_s = _batches_per_s(group, new_keys(runs))
        self._island.retire("expiring")  # otherwise it would slow down the next release
        return per_s

    def replayed(self, runs: int) -> dict[str, dict[str, float]]:
        """Return a citizen's costs for the recorded runs, and for expiring `runs` runs."""
        self._island.shutdown(progress=False)
        again = replay.Replay(self._copy, self._recorded["random"].pop(0), self._cache_bytes)
        costs = {name: again.cost_of_each(entries) for name, entries in self._recorded.items()}
        return costs | {"expiry": again.cost_of_each(again.expiring(runs))}

    def _deploy(self, name: str, **options: Any) -> Any:
        return self._island.actors(name, Job, timeout_s=LIMIT_S, progress=False, **options)

    def _in_founder(self, function: Callable[[object], Any]) -> Any:
        actors = actors_of("short")
        (founder,) = [actors[name] for name in actors if name.endswith(self._founder.id)]
        return ray.get(founder.__ray_call__.remote(function))

    async def _waiting_per_s(self, runs: int, callers: int) -> float:
        keys = iter(new_keys(runs))

        async def call() -> None:
            for key in keys:
                job = self._accounts[key].job.options(run_id=token_hex(16))
                await (await job.start_async())

        began = perf_counter()
        await asyncio.gather(*(call() for _ in range(callers)))
        return runs / (perf_counter() - began)


def _batches_per_s(group: Any, keys: list[str]) -> float:
    """Return runs per second with two batches in flight."""
    began = perf_counter()
    earlier: list[Any] = []
    for first in range(0, len(keys) + BATCH, BATCH):
        batch = [group[key].job.remote() for key in keys[first : first + BATCH]]
        for response in earlier:
            response.result(LIMIT_S)
        earlier = batch
    return len(keys) / (perf_counter() - began)


def main() -> None:
    """Serve requests from stdin until it is closed."""
    output = sys.stdout  # `local_ray` redirects stdout
    directory, cache_bytes = sys.argv[1:]
    with local_ray():
        subject = Subject(Path(directory), int(cache_bytes))
        for method, runs in map(str.split, sys.stdin):
            print(json.dumps(getattr(subject, method)(int(runs))), file=output, flush=True)


if __name__ == "__main__":
    main()
