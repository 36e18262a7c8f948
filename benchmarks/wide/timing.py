"""A process with its own stored island, using the release in its working directory.

The arguments are the island's folder, and `ray` or `embedded`. Each input line has a row's name and
a size. The process responds with a line of JSON: a `Sample`, or the name of the error that the
release raised.
"""

import json
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from time import clock_gettime, perf_counter
from typing import NamedTuple

import ray

import paxos_ray
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.wide import interfaces, storage  # noqa: F401 (they add rows, as does `features`)
from benchmarks.wide.bench import ISLAND, Bench
from benchmarks.wide.rows import ROWS, Pair
from tests.support.gateways import SECRET

_LEAST_S = 0.05  # a shorter call is repeated for this long
_WARM_UP_CALLS = 6  # a host watches a workflow's first five runs for mistakes, which slows them
_WARM_UP_S = 0.5


class Sample(NamedTuple):
    """The latency of a call and of its floor, and their CPU time in all processes."""

    ms: float
    cpu_ms: float
    floor_ms: float
    floor_cpu_ms: float


def _family(pid: int) -> list[int]:
    """Return a process and its descendants."""
    children = []
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has exited
            children += file.read_text().split()
    return [pid, *(member for child in children for member in _family(int(child)))]


def _cpu_s(pids: list[int]) -> dict[int, float]:
    """Read the CPU clocks of processes on Linux. The times in /proc advance only every 10 ms."""
    times = {}
    for pid in pids:
        with suppress(OSError):  # it has exited
            times[pid] = clock_gettime(~pid << 3 | 2)  # as in clock_getcpuclockid(3)
    children = os.times()  # those that have exited, such as commands
    return times | {0: children.children_user + children.children_system}


def _time(call: Callable[[], object]) -> tuple[float, float]:
    """Return the mean latency and CPU time of a call, in milliseconds."""
    pids = _family(os.getpid())
    before, began, calls = _cpu_s(pids), perf_counter(), 0
    while (elapsed_s := perf_counter() - began) < _LEAST_S or not calls:
        call()
        calls += 1
    cpu_s = sum(after - before[pid] for pid, after in _cpu_s(pids).items())
    return 1e3 * elapsed_s / calls, 1e3 * cpu_s / calls


def _serve(bench: Bench, answer: Callable[[object], None]) -> None:
    @cache
    def prepared(name: str, size: int) -> Pair:
        call, floor = ROWS[name].prepare(bench, size)
        if size == ROWS[name].sizes[0]:  # this also warms up the larger size, which follows
            began = perf_counter()
            for _ in range(_WARM_UP_CALLS):
                if perf_counter() - began < _WARM_UP_S:
                    call()
            floor()
        return call, floor

    answer("ready")
    for line in sys.stdin:
        name, size = line.split()
        try:
            call, floor = prepared(name, int(size))
            answer(Sample(*_time(call), *_time(floor)))
        except paxos_ray.PaxosError as error:
            answer(type(error).__name__)


def main(folder: str, mode: str) -> None:
    """Start the island, and time rows until the input ends."""
    output = sys.stdout  # keeps printing while Ray's output is hidden
    state = str(Path(folder, "state"))
    with ExitStack() as stack:
        if mode == "ray":
            stack.enter_context(local_ray())
            island = paxos_ray.launch(
                ISLAND, CITIZENS, storage=state, secret=SECRET, progress=False
            )
            address = ray.get_runtime_context().gcs_address
        else:
            island = paxos_ray.embed(ISLAND, storage=state, secret=SECRET)
            address = state
        stack.callback(island.shutdown)
        bench = Bench(island, address, Path(folder), stack)
        _serve(bench, lambda value: print(json.dumps(value), file=output, flush=True))


if __name__ == "__main__":
    main(*sys.argv[1:])
