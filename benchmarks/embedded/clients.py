"""Compares an embedded island's clients with its worker and with DBOS processes."""

from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from time import perf_counter

from benchmarks.embedded.program import DBOS, ISLAND, Program

PROCESSES = 4

_RUNS_PER_TRIAL = 100


def latencies_ms(folder: Path, trials: int) -> dict[str, list[float]]:
    """Return each trial's median one-step run latency, for a client and for the worker."""
    samples = defaultdict[str, list[float]](list)
    with Program(ISLAND, folder) as worker, Program(ISLAND, folder, "client") as client:
        for _ in range(trials):
            for side, program in (("client", client), ("worker", worker)):
                times_s = [program.call("run", 1) for _ in range(_RUNS_PER_TRIAL)]
                samples[side].append(1e3 * median(times_s))
    return samples


def throughputs(folder: Path, trials: int) -> dict[str, list[float]]:
    """Return each trial's one-step runs per second, with one run at a time per process."""

    def run_many(program: Program) -> None:
        for _ in range(_RUNS_PER_TRIAL):
            program.call("run", 1)

    samples = defaultdict[str, list[float]](list)
    with ExitStack() as stack, ThreadPoolExecutor(PROCESSES) as pool:
        stack.enter_context(Program(ISLAND, folder / ISLAND))
        sides = defaultdict[str, list[Program]](list)
        for _ in range(PROCESSES):
            sides[ISLAND].append(stack.enter_context(Program(ISLAND, folder / ISLAND, "client")))
            sides[DBOS].append(stack.enter_context(Program(DBOS, folder / DBOS)))
        for _ in range(trials):
            for system, programs in sides.items():
                began = perf_counter()
                list(pool.map(run_many, programs))
                samples[system].append(PROCESSES * _RUNS_PER_TRIAL / (perf_counter() - began))
    return samples
