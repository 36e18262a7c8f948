"""A process with its own Ray and stored island, of the release in its working directory.

Its arguments are a directory and `Limits.cache_bytes`. Each line of its input names a method of
`Subject` and a number of runs, and is answered with a line of JSON. It ends with its input.
"""

from __future__ import annotations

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

_KEEP_S = 10.0  # the shortest that is allowed


class Job:
    """An actor without attributes."""

    @paxos_ray.workflow
    async def job(self) -> int:
        """One step with a small result."""
        return len(await paxos_ray.step(produce, RESULT_BYTES))


class Subject:
    """The island. Call `fill` first, and `replayed` last. The others return runs a second."""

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
        sleep(2)  # for a checkpoint that is under way
        self._in_founder(replay.begin_recording)
        self._island.counter("entries").increment()
        replay.copy_state_file(source, self._copy)

    def batches(self, runs: int) -> float:
        """Runs that are started without waiting."""
        return _batches_per_s(self._accounts, new_keys(runs))

    def ascending(self, runs: int) -> float:
        """As `batches`, with keys that ascend with time. It ends the recording."""
        self._recorded["random"] = self._in_founder(replay.take_recorded)
        now = time_ns()
        per_s = _batches_per_s(self._accounts, [f"{now + each:032x}" for each in range(runs)])
        self._recorded["ascending"] = self._in_founder(replay.take_recorded)
        return per_s

    def many_callers(self, runs: int) -> float:
        """Each of `CALLERS` starts a run with an id, and waits for its result."""
        return asyncio.run(self._waiting_per_s(runs, CALLERS))

    def one_caller(self, runs: int) -> float:
        """As `many_callers`, with one."""
        return asyncio.run(self._waiting_per_s(runs, 1))

    def expiring(self, runs: int) -> float:
        """As `batches`, in another group whose runs expire meanwhile."""
        group = self._deploy("expiring", keep_runs_s=_KEEP_S)
        began = perf_counter()
        while perf_counter() - began < _KEEP_S:
            _batches_per_s(group, new_keys(min(runs, 2 * BATCH)))
        per_s = _batches_per_s(group, new_keys(runs))
        self._island.retire("expiring")  # or it would slow down the next release
        return per_s

    def replayed(self, runs: int) -> dict[str, dict[str, float]]:
        """The costs of the recorded runs for a citizen, and those of the expiry of so many."""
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
    """Two batches are under way at a time."""
    began = perf_counter()
    earlier: list[Any] = []
    for first in range(0, len(keys) + BATCH, BATCH):
        batch = [group[key].job.remote() for key in keys[first : first + BATCH]]
        for response in earlier:
            response.result(LIMIT_S)
        earlier = batch
    return len(keys) / (perf_counter() - began)


def main() -> None:
    """Answer the lines of the standard input until it ends."""
    output = sys.stdout  # which `local_ray` replaces
    directory, cache_bytes = sys.argv[1:]
    with local_ray():
        subject = Subject(Path(directory), int(cache_bytes))
        for method, runs in map(str.split, sys.stdin):
            print(json.dumps(getattr(subject, method)(int(runs))), file=output, flush=True)


if __name__ == "__main__":
    main()
