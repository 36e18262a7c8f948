"""Benchmarks islands with a large object of 100,000 to millions of elements ("parts").

Measures another client's latency and each citizen's memory while citizens are replaced and the
object is read, audited and deleted.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from statistics import median
from time import perf_counter, sleep
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.counters import local_ray
from benchmarks.report import Report
from benchmarks.size.kinds import KINDS, Kind
from benchmarks.size.memory import Memory, free_mib, of_family_mib
from benchmarks.size.steps import CITIZENS, STEPS, Scene, Step, await_whole
from benchmarks.size.table import Row, report_of, show
from benchmarks.size.witness import Client, GovernmentLog, Waits, elections, start

FILLED_S = 900.0  # how long filling may take
WHOLE_S = 120.0
STEADY_S = 60.0  # how long to wait until the memory is constant
RESERVE_MIB = 3_000.0  # reserved for other users of the machine
PART_KIB = 1.0  # the assumed memory per part, until it is measured
BESIDE_S = 0.05  # the pause between calls to the idle island


def measure(console: Console, parts: list[int], kinds: list[str]) -> Report:
    """Measure every kind at every size on a new local Ray. Ctrl-C returns partial results."""
    rows: list[Row] = []
    with suppress(KeyboardInterrupt), local_ray():
        beside = paxos_ray.launch("beside", CITIZENS, progress=False, audit_s=0)
        try:
            idle = start(Client, "beside", BESIDE_S)
            for kind in kinds:
                part_kib = PART_KIB
                for size in sorted(parts):
                    part_kib = _measure(console, rows, idle, kind, size, part_kib)
        finally:
            beside.shutdown()
    show(console, rows)
    return report_of(rows)


def _measure(
    console: Console, rows: list[Row], idle: Any, kind: str, parts: int, part_kib: float
) -> float:
    """Measure one kind at one size and return the memory per part in KiB.

    If the island does not recover from a step, the next step gets a new island.
    """
    left = list(STEPS)
    while left:
        # For the citizens, a joining one, and a snapshot.
        needed_mib = (CITIZENS + 2) * parts * part_kib / 1024
        if free_mib() < needed_mib + RESERVE_MIB:
            trouble = f"needs {needed_mib:,.0f} MiB, and {free_mib():,.0f} are free"
            rows += [Row(kind, parts, step.name, trouble=trouble) for step in left]
            break
        console.print(f"size: {parts:,} parts in a {kind}", highlight=False)
        count = len(left)
        try:
            with _filled(kind, parts) as stage:
                rows.append(stage.row(kind, parts))
                part_kib = max(0.1, (rows[-1].part_bytes or 0.0) / 1024)
                while left:
                    rows.append(_run(stage, idle, kind, parts, left.pop(0)))
                    console.print(rows[-1].summary(), highlight=False, markup=False, soft_wrap=True)
                    if rows[-1].trouble:
                        await_whole(stage.island, WHOLE_S)
        except Exception as error:  # noqa: BLE001 - continue with a new island
            console.print(
                f"size: {type(error).__name__}: {error}",
                highlight=False,
                markup=False,
                soft_wrap=True,
            )
            if len(left) == count:  # filling failed
                rows += [Row(kind, parts, step.name, trouble="not filled") for step in left]
                break
    return part_kib


@dataclass(frozen=True)
class Stage:
    """An island with a filled object, the fill time, and a citizen's memory before and after."""

    island: paxos_ray.Island
    object: Kind
    client: Any
    government_log: Any
    bare_mib: float
    rest_mib: float
    filled_s: float

    def row(self, kind: str, parts: int) -> Row:
        """Return the table row for the fill."""
        part_bytes = (self.rest_mib - self.bare_mib) * 2**20 / parts
        return Row(
            kind, parts, "filled", took_s=self.filled_s, mib=self.rest_mib, part_bytes=part_bytes
        )


@contextmanager
def _filled(kind: str, parts: int) -> Iterator[Stage]:
    island = paxos_ray.launch("large", CITIZENS, progress=False, audit_s=0)
    actors: list[Any] = []
    try:
        bare_mib = _resting_mib(island)
        filled = KINDS[kind](island)
        began = perf_counter()
        with Memory(_pids(island)):  # kills the citizens if the machine runs out of memory
            filled.fill(parts, FILLED_S)
            if (count := filled.count(FILLED_S)) != parts:
                raise RuntimeError(f"found {count:,} of {parts:,} parts")
        took_s = perf_counter() - began
        rest_mib = _resting_mib(island)
        actors += [start(Client, island.name, 0.0), start(GovernmentLog, island.name)]
        ray.get([actor.take.remote() for actor in actors])
        client, government_log = actors
        yield Stage(island, filled, client, government_log, bare_mib, rest_mib, took_s)
    finally:
        for actor in actors:
            ray.kill(actor)
        island.shutdown()


def _run(stage: Stage, idle: Any, kind: str, parts: int, step: Step) -> Row:
    """Run one step, and measure its effects on other clients."""
    watchers = [stage.client, idle]
    ray.get([watcher.take.remote() for watcher in (*watchers, stage.government_log)])
    trouble, gone, notes = "", set[str](), list[str]()
    with Memory(_pids(stage.island)) as memory:
        began = perf_counter()
        try:
            step.run(Scene(stage.island, stage.object, parts, memory, gone, notes), step.limit_s)
        except Exception as error:  # noqa: BLE001 - it is reported, and the next step follows
            trouble = f"{type(error).__name__}: {error}"
        took_s = perf_counter() - began
        if not trouble:
            memory.citizens += [pid for pid in _pids(stage.island) if pid not in memory.citizens]
        waits, beside = (Waits(*each) for each in ray.get([w.take.remote() for w in watchers]))
        peak_mib = memory.peak_mib()
    governments, missed = ray.get(stage.government_log.take.remote())
    troubles = [trouble, *waits.troubles, "governments were missed" if missed else ""]
    if memory.short:
        troubles.insert(0, "the machine ran out of memory")
    return Row(
        kind,
        parts,
        step.name,
        wait_ms=waits.longest_ms,
        wait_at_s=waits.ended_at - began,
        beside_ms=beside.longest_ms,
        late_ms=max(waits.late_ms, beside.late_ms),
        elections=elections(governments, gone),
        governments=len(governments) - 1,
        took_s=took_s,
        memory=peak_mib / stage.rest_mib,
        mib=peak_mib,
        trouble="; ".join(each for each in troubles if each),
        note="; ".join(notes),
    )


def _pids(island: paxos_ray.Island) -> list[int]:
    return [citizen.pid for citizen in island.status().citizens if citizen.pid is not None]


def _resting_mib(island: paxos_ray.Island) -> float:
    """Return a citizen's memory once it is stable, or after `STEADY_S` seconds."""
    pids, before = _pids(island), 0.0
    until = perf_counter() + STEADY_S
    while True:
        now = median(of_family_mib(pid) for pid in pids)
        if abs(now - before) < 0.01 * now or perf_counter() > until:
            return now
        before = now
        sleep(2.0)
