"""Benchmarks an embedded island, alternating between the two sides of each ratio."""

from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter, sleep

from rich.console import Console

from benchmarks.embedded import clients
from benchmarks.embedded.program import DBOS, ISLAND, Program
from benchmarks.report import Report

FEW_RUNS = 1_000
FURTHER_GROUPS = 4
SLEEPERS_IN_A_GROUP = 250

_RUNS_IN_A_TRIAL = 20
_COPIES_AT_ONCE = 100_000
_SETTLING_S = 5.0
_SYNCS_EACH_COMMIT = 2  # SQLite's FULL

Samples = Mapping[str, list[float]]


def measure(console: Console, trials: int, idle_s: float, runs: int, filled: Path | None) -> Report:
    """Run the benchmark on the working directory's disk.

    If `filled` is given, the island with `runs` finished runs is kept in that folder.
    """
    report = Report()
    with TemporaryDirectory(prefix="embedded-", dir=Path.cwd()) as name:
        folder = Path(name)
        if find_spec("dbos") is None:
            console.print("Skipping DBOS: pip install dbos")
        else:
            report.details["embedded.dbos"] = version("dbos")
            with report.part(console, "from the interpreter's start to the first result"):
                _first_results(report, folder / "first", trials)
            with report.part(console, "sequential runs"):
                _runs(report, folder / "runs", trials)
            with report.part(console, "four processes"):
                rates = clients.throughputs(folder / "processes", trials)
                _add_ratio(report, "four_clients", "over_dbos", "per_s", rates)
        with report.part(console, "a client and its worker"):
            times_ms = clients.latencies_ms(folder / "client", trials)
            _add_ratio(report, "client", "over_worker", "ms", times_ms)
        if idle_s:
            with report.part(console, "idle"):
                _idle(report, folder / "idle", idle_s)
        if runs:
            folders = {"many": filled or folder / "many", "few": folder / "few"}
            with report.part(console, f"filling islands with {runs:,} and {FEW_RUNS:,} runs"):
                report.details["embedded.ended_runs"] = {
                    "many": fill(console, folders["many"], runs),
                    "few": fill(console, folders["few"], FEW_RUNS),
                }
            with report.part(console, "their starts"):
                _restarts(report, folders, trials)
    return report


def fill(console: Console, folder: Path, runs: int) -> float:
    """Fill the island in `folder` to at least `runs` finished runs and return the count."""
    while True:
        with Program(ISLAND, folder) as program:  # the copier needs freshly started hosts
            present = program.call("ended_runs")
            if present >= runs:
                return present
            present += program.call("copy", min(runs - int(present), _COPIES_AT_ONCE))
            console.print(f"  {present:,.0f} runs", highlight=False)


def _first_results(report: Report, folder: Path, trials: int) -> None:
    new_ms, again_ms, memory_mb = (defaultdict[str, list[float]](list) for _ in range(3))
    for system in (ISLAND, DBOS):
        with Program(system, folder / system):  # warms the bytecode cache
            pass
    for trial in range(trials):
        for times_ms in (new_ms, again_ms):
            for system in (ISLAND, DBOS):
                with Program(system, folder / f"{system}-{trial}") as program:
                    times_ms[system].append(1e3 * program.start_s)
                    memory_mb[system].append(program.peak_mb())
    _add_ratio(report, "first_result", "over_dbos", "ms", new_ms)
    _add_ratio(report, "restart", "over_dbos", "ms", again_ms)
    _add_ratio(report, "memory", "over_dbos", "mb", memory_mb)


def _runs(report: Report, folder: Path, trials: int) -> None:
    with Program(ISLAND, folder / ISLAND) as island, Program(DBOS, folder / DBOS) as dbos:
        if dbos.call("synchronous") < _SYNCS_EACH_COMMIT:
            raise RuntimeError("this DBOS does not sync its commits, so it cannot be compared")
        for name, steps in (("one_step", 1), ("eleven_steps", 11)):
            times_ms = defaultdict[str, list[float]](list)
            cpu_ms = defaultdict[str, list[float]](list)
            for _ in range(trials):
                for system, program in ((ISLAND, island), (DBOS, dbos)):
                    before_s = program.call("processor_s")
                    times_s = [program.call("run", steps) for _ in range(_RUNS_IN_A_TRIAL)]
                    times_ms[system].append(1e3 * median(times_s))
                    used_s = program.call("processor_s") - before_s
                    cpu_ms[system].append(1e3 * used_s / _RUNS_IN_A_TRIAL)
            _add_ratio(report, name, "over_dbos", "ms", times_ms)
            report.details[f"embedded.{name}_cpu_ms"] = {
                system: median(values) for system, values in cpu_ms.items()
            }


def _idle(report: Report, folder: Path, idle_s: float) -> None:
    systems = {"idle_percent": ISLAND, "idle_groups_percent": ISLAND}
    if find_spec("dbos") is not None:
        systems["dbos_idle_percent"] = DBOS
    with ExitStack() as stack:
        programs = {
            key: stack.enter_context(Program(system, folder / key))
            for key, system in systems.items()
        }
        for _ in range(FURTHER_GROUPS):
            programs["idle_groups_percent"].call("add_group", SLEEPERS_IN_A_GROUP)
        sleep(_SETTLING_S)
        began = perf_counter()
        before_s = {key: program.call("processor_s") for key, program in programs.items()}
        sleep(idle_s)
        for key, program in programs.items():
            share = (program.call("processor_s") - before_s[key]) / (perf_counter() - began)
            results = report.figures if systems[key] == ISLAND else report.details
            results[f"embedded.{key}"] = 100 * share


def _restarts(report: Report, folders: Mapping[str, Path], trials: int) -> None:
    """Time restarts. Each program first completes some runs, so a kill leaves a log to replay."""
    for name, kills in (("start_after_stop", False), ("start_after_kill", True)):
        times_ms = defaultdict[str, list[float]](list)
        for trial in range(1 + trials):
            for size, folder in folders.items():
                with Program(ISLAND, folder) as program:
                    if trial:  # the first only sets up the stop or kill
                        times_ms[size].append(1e3 * program.start_s)
                    for _ in range(_RUNS_IN_A_TRIAL):
                        program.call("run", 1)
                    if kills:
                        program.kill()
        _add_ratio(report, name, "many_over_few", "ms", times_ms)


def _add_ratio(report: Report, name: str, ratio: str, unit: str, samples: Samples) -> None:
    """Add the median ratio of the first side's samples to the second's, and the median of each."""
    pairs = zip(*samples.values(), strict=True)
    report.figures[f"embedded.{name}_{ratio}"] = median(above / below for above, below in pairs)
    report.details[f"embedded.{name}_{unit}"] = {
        side: median(values) for side, values in samples.items()
    }
