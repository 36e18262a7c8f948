"""Compares the systems in one run and prints a table.

Their order alternates between rounds, so that machine noise affects all of them.
"""

from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from time import sleep

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table

from benchmarks.counters import local_ray
from benchmarks.peers.dbos import Dbos
from benchmarks.peers.etcd import Etcd
from benchmarks.peers.on_ray import Actor, Durable, Island
from benchmarks.peers.redis import Redis
from benchmarks.peers.syncobj import SyncObj
from benchmarks.peers.system import System
from benchmarks.report import TARGETS, Report, Target

SYSTEMS: tuple[type[System], ...] = (Island, Durable, Actor, Etcd, SyncObj, Redis, Dbos)
MEMORY = "/dev/shm"  # an in-memory file system
WRITES = 200  # sequential writes per round
CLIENTS = 32
WRITES_EACH = 40  # per client and round
HEADS = ("p50 ms", "p99 ms", f"{CLIENTS} clients /s", "pipelined /s", "failover ms")
REST_S = 0.1  # pause between systems, to let background work finish

WRITE_OVER_ETCD = Target("peers.write_over_etcd", "one increment ÷ one etcd PUT", "×", 1.1, True)
TARGETS[WRITE_OVER_ETCD.key] = WRITE_OVER_ETCD


@dataclass
class Measured:
    """One system's measurements. Each list has one item per round or per kill."""

    version: str
    waits_ms: list[list[float]] = field(default_factory=list)
    together_per_s: list[float] = field(default_factory=list)
    pipelined_per_s: list[float] = field(default_factory=list)
    failover_ms: list[float] = field(default_factory=list)

    def summary(self) -> dict[str, float]:
        """Return the medians and the 99th-percentile latency, omitting unmeasured metrics."""
        waits = [wait for round in self.waits_ms for wait in round]
        figures = {
            "p50_ms": median(waits),
            "p99_ms": quantiles(waits, n=100)[-1],
            "together_per_s": median(self.together_per_s),
        }
        optional = {"pipelined_per_s": self.pipelined_per_s, "failover_ms": self.failover_ms}
        return figures | {key: median(each) for key, each in optional.items() if each}


class Comparison(Report):
    """A report with one detail per system: its results, or a note that it is missing."""

    def show(self, console: Console) -> None:
        """Print a row for each system, and then the figures that have a target."""
        table = Table(title="The same write on each system", title_justify="left", box=SIMPLE_HEAD)
        table.add_column("system", no_wrap=True)
        for head in HEADS:
            table.add_column(head, justify="right")
        notes = []
        for system in SYSTEMS:
            detail = self.details[f"peers.{system.key}"]
            if isinstance(detail, dict):
                table.add_row(system.title, *_cells(detail))
                version = self.details[f"peers.{system.key}.version"]
                notes.append(f"{system.title} {version}: {system.note}")
            else:
                table.add_row(system.title, "missing")
                notes.append(f"{system.title}: {detail}")
        console.print(table)
        for note in notes:
            console.print(f"  {note}", highlight=False, markup=False, soft_wrap=True)
        Report(self.figures).show(console)


def _cells(figures: dict[str, float]) -> list[str]:
    shown = [f"{figures[key]:.2f}" for key in ("p50_ms", "p99_ms")]
    others = ("together_per_s", "pipelined_per_s", "failover_ms")
    return shown + [f"{figures[key]:,.0f}" if key in figures else "–" for key in others]


def measure(console: Console, rounds: int, kills: int) -> Comparison:
    """Measure all installed systems for `rounds` rounds, then kill each leader `kills` times."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="peers-", dir=MEMORY)))
        stack.enter_context(local_ray())
        systems = {each.key: each(stack, folder) for each in SYSTEMS if each.installed()}
        measured = {key: Measured(system.version()) for key, system in systems.items()}
        for round in range(rounds):
            console.print(f"peers: round {round + 1} of {rounds}", highlight=False)
            _round(systems, measured, reverse=round % 2 == 1)
        for kill in range(kills):
            console.print(f"peers: leaders killed, {kill + 1} of {kills}", highlight=False)
            for key, system in systems.items():
                took_ms = system.failover_ms()
                if took_ms is not None:
                    measured[key].failover_ms.append(took_ms)
    return report_of(measured)


def _round(systems: dict[str, System], measured: dict[str, Measured], reverse: bool) -> None:
    """Measure one metric on all systems before moving on to the next."""
    order = sorted(systems, reverse=reverse)
    for key in order:
        measured[key].waits_ms.append(systems[key].waits_ms(WRITES))
        sleep(REST_S)
    for key in order:
        measured[key].together_per_s.append(systems[key].together_per_s(CLIENTS, WRITES_EACH))
        sleep(REST_S)
    for key in order:
        if (per_s := systems[key].pipelined_per_s()) is not None:
            measured[key].pipelined_per_s.append(per_s)
        sleep(REST_S)


def report_of(measured: dict[str, Measured]) -> Comparison:
    """Return a report on the measured systems, with install commands for the missing ones."""
    report = Comparison()
    for system in SYSTEMS:
        key = f"peers.{system.key}"
        if system.key in measured:
            report.details[key] = measured[system.key].summary()
            report.details[f"{key}.version"] = measured[system.key].version
        else:
            report.details[key] = f"missing, install it with: {system.install}"
    if Etcd.key in measured:
        pairs = zip(measured[Island.key].waits_ms, measured[Etcd.key].waits_ms, strict=True)
        report.figures[WRITE_OVER_ETCD.key] = [median(own) / median(etcd) for own, etcd in pairs]
    return report
