"""`python -m tests.simulator swarm`: fuzzes simulated islands with random fault schedules.

Failing schedules are reported and shrunk.
"""

import sys
from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import Annotated, Any

import typer
from rich.progress import TextColumn, TimeRemainingColumn

from paxos_ray.cli import options
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Json, number
from paxos_ray.cli.output.render import Progress, fields_json, print_json, write_file
from paxos_ray.simulation import RecordExists, records
from paxos_ray.system.resources import usable_cores
from tests.simulator.commands.progress_log import ProgressLog
from tests.simulator.schedules.schedule import Summary
from tests.simulator.seeds import Workload
from tests.simulator.shrink import PATIENCE, NotFailing, Shrunk, shrink
from tests.simulator.swarm import Tally, WorkerDied, run_schedules

_SCENARIOS = Path("swarm-failures")
_NO_CITIZENS = "this workload has no citizens to {}. Use --trace to see a schedule"
_NOT_REPRODUCED = "it did not fail when it was run again, so it depends on more than the seed"
_NOT_IN_SCENARIO = (
    "the inputs and outputs of the citizens alone do not show the failure: a scenario has neither "
    "clients nor a coordinator nor disks"
)


def parse_seeds(text: str) -> range:
    """Parse `3..7` (inclusive) or `3` into a range of seeds. Raises `ValueError`."""
    first, dots, last = text.partition("..")
    try:
        seeds = range(int(first), int(last if dots else first) + 1)
    except ValueError:
        seeds = range(0)
    if seeds and seeds[-1] - seeds[0] >= sys.maxsize:
        raise ValueError(f"{text} has more seeds than the command can count")
    if not seeds or seeds[0] < 0:
        raise ValueError(f"seeds must be A..B (both included) or one number, not {text!r}")
    return seeds


def swarm(
    seeds: Annotated[
        str,
        typer.Option("--seeds", metavar="A..B", help="A seed range from A to B, or a single seed."),
    ] = "0..999",
    jobs: Annotated[
        int | None, number("--jobs", "The number of processes. Defaults to one per core.")
    ] = None,
    most: Annotated[int, number("--most", "Stop after this many failures.")] = 20,
    trace: Annotated[
        bool,
        typer.Option(
            "--trace/--no-trace", help="Print each event of each schedule. Uses one process."
        ),
    ] = False,
    scenarios: Annotated[
        Path,
        typer.Option(
            "--scenarios",
            metavar="DIR",
            parser=options.path("any"),
            help="The directory to write failure scenarios to.",
        ),
    ] = _SCENARIOS,
    shrinks: Annotated[
        bool, typer.Option("--shrink/--no-shrink", help="Shrink each failure to a scenario.")
    ] = True,
    record: Annotated[
        Path | None,
        typer.Option(
            "--record",
            metavar="DIR",
            parser=options.path("directory"),
            help="Record each schedule's citizens in DIR/SEED.",
        ),
    ] = None,
    workload: Annotated[
        Workload,
        typer.Option(
            "--workload",
            metavar="KIND",
            help="The kind of calls that clients make: "
            f"{', '.join(kind.value for kind in Workload)}. By default, depends on the seed.",
        ),
    ] = Workload.SEED,
    as_json: Json = False,
) -> None:
    """Run random fault schedules against simulated islands.

    The seed determines the island, its clients and all faults, so the same seed produces the same
    schedule on any machine. Safety is checked after every input to every citizen. Then the faults
    stop, and the island must settle within 400 pings and 20 timeouts.

    Failures are printed immediately. At the end, each one is shrunk to the few steps that cause it
    and written to a scenario file that this package's tests can run. This is not possible if the
    failure is visible only to a client or the coordinator. With --json, the JSON goes to standard
    output and everything else to standard error.

    The actors, workflows, limits, pinned, retention, admission and starts workloads test durable
    actor hosts and callers, with the island modeled as a single atomic log. Their schedules are
    short and are not shrunk or recorded. The stored workload runs the first five with a second
    replica that keeps its tables in a state file.
    """
    try:
        chosen_seeds = parse_seeds(seeds)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--seeds") from None
    if not workload.has_citizens:
        if record is not None:
            raise typer.BadParameter(_NO_CITIZENS.format("record"), param_hint="--record")
        if scenarios != _SCENARIOS:
            message = _NO_CITIZENS.format("write a scenario for")
            raise typer.BadParameter(message, param_hint="--scenarios")
        shrinks = False
    if record is not None:
        _check_writable(record, "--record")
        _check_unrecorded(record, chosen_seeds)
    if shrinks:
        _check_writable(scenarios, "--scenarios")
    run = _SwarmRun(chosen_seeds, workload, partial(typer.echo, err=as_json))
    note = run.say if trace else None
    try:
        try:
            summaries = run_schedules(chosen_seeds, jobs or usable_cores(), record, workload, note)
            run.run(summaries, most, bar=not trace)
        finally:  # even after Ctrl-C
            if not as_json:
                run.print_totals()
        if shrinks:
            run.shrink(scenarios)
    except WorkerDied as error:
        raise CommandError(str(error), Exit.BROKEN) from None
    finally:
        if as_json:
            print_json(run.json())
    raise typer.Exit(Exit.WRONG if run.tally.failures else Exit.OK)


def _check_writable(directory: Path, option: str) -> None:
    """Fail before the run, not after it, if the directory is not writable."""
    try:
        existing = next(
            path for path in (directory, *directory.absolute().parents) if path.exists()
        )
        with TemporaryFile(dir=existing):
            pass
    except OSError as error:
        message = f"{directory} cannot be written: {error.strerror}"
        raise typer.BadParameter(message, param_hint=option) from None


def _check_unrecorded(directory: Path, seeds: range) -> None:
    """Raise `RecordExists` if the directory already has records for any of the seeds.

    Otherwise, the run would not fail until it reached that seed.
    """
    for path in sorted(directory.iterdir()) if directory.is_dir() else ():
        if path.name.isdecimal() and int(path.name) in seeds and path.is_dir() and records(path):
            raise RecordExists(f"there are records in {path} already")


class _SwarmRun:
    """One invocation of the command and its results so far. `say` prints a line."""

    def __init__(self, seeds: range, workload: Workload, say: Callable[[str], None]) -> None:
        self.seeds = seeds
        self.tally = Tally()
        self.say = say
        self._workload = workload
        self._shrunk: dict[int, dict[str, Any]] = {}  # shrinking results by seed

    def run(self, summaries: Generator[Summary], most: int, bar: bool) -> None:
        """Run the schedules until `most` have failed, with a progress bar if `bar` is set."""
        tally, seeds, progress_log = self.tally, self.seeds, ProgressLog()
        rest = (TimeRemainingColumn(), TextColumn("{task.fields[failed]}", style="red"))
        shown = bar and sys.stderr.isatty()
        with closing(summaries), Progress.counting(*rest, shown=shown) as progress:
            task = progress.add_task("schedules", total=len(seeds), failed="")
            for summary in summaries:
                tally.add(summary)
                if summary.failure is not None:
                    self._print_failure(summary)
                failed = f"{len(tally.failures)} failed" if tally.failures else ""
                progress.update(task, advance=1, failed=failed)
                progress_log.print_if_due(
                    f"{tally.schedules:,} of {len(seeds):,} schedules {failed}".rstrip()
                )
                if len(tally.failures) >= most:
                    break

    def _print_failure(self, failure: Summary) -> None:
        """Print a failure and the commands that reproduce it."""
        self.say(f"seed {failure.seed}, at {failure.elapsed_ms} ms: {failure.failure}")
        self.say(f"    {failure.detail}")
        option = "" if self._workload is Workload.SEED else f" --workload {self._workload}"
        repeat = f"python -m tests.simulator swarm --seeds {failure.seed}{option}"
        self.say(f"    {repeat} --trace")
        if self._workload.has_citizens:
            self.say(f"    {repeat} --record records; paxos-ray ui records/{failure.seed}")

    def print_totals(self) -> None:
        """Print the totals of all schedules so far."""
        tally, total = self.tally, len(self.seeds)
        done = f"{tally.schedules}" if tally.schedules == total else f"{tally.schedules} of {total}"
        self.say(
            f"{done} schedules, {len(tally.failures)} failed: {tally.messages} messages, "
            f"{tally.acknowledged} writes acknowledged, {tally.confirmed} reads confirmed, "
            f"at rest after at most {tally.rested_pings} pings"
        )
        if tally.undecided:
            self.say(f"{tally.undecided} client histories were too large to check")
        for label, counts in (("events", tally.deeds), ("changes", tally.changes)):
            listed = ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))
            self.say(f"{label}: {listed}")

    def shrink(self, directory: Path) -> None:
        """Write each failure as a scenario, or say why there is none."""
        failures = self.tally.failures
        with Progress.counting(shown=sys.stderr.isatty()) as progress:
            task = progress.add_task("shrinking", total=len(failures) * PATIENCE)
            for done, failure in enumerate(failures, 1):
                self.say(self._shrink(failure.seed, directory, lambda _: progress.advance(task)))
                progress.update(task, completed=done * PATIENCE)

    def _shrink(self, seed: int, directory: Path, progress: Callable[[int], None]) -> str:
        """Shrink one failure and return a line describing the result."""
        result = self._shrunk[seed] = {}
        try:
            shrunk = shrink(seed, progress=progress, workload=self._workload)
        except NotFailing:
            result["no_scenario"] = _NOT_REPRODUCED
            return f"seed {seed}: no scenario, since {_NOT_REPRODUCED}"
        result |= fields_json(shrunk, "needed", "without")
        if shrunk.scenario is None:
            result["no_scenario"] = _NOT_IN_SCENARIO
            return f"seed {seed}: no scenario, since {_NOT_IN_SCENARIO}\n    {_faults(shrunk)}"
        path = directory / f"seed_{seed}.txt"
        write_file(path, shrunk.scenario)
        result["scenario"] = str(path)
        return f"seed {seed}: {shrunk.steps:,} of {shrunk.steps_before:,} steps are left: {path}"

    def json(self) -> dict[str, Any]:
        """Return the results as a JSON object. Unknown values are null."""
        tally = self.tally
        return {
            "seeds": [self.seeds[0], self.seeds[-1]],
            **fields_json(tally, "schedules", "messages", "acknowledged", "confirmed"),
            **fields_json(tally, "undecided", "rested_pings"),
            "deeds": dict(sorted(tally.deeds.items())),
            "changes": dict(sorted(tally.changes.items())),
            "failures": [self._failure_json(failure) for failure in tally.failures],
        }

    def _failure_json(self, failure: Summary) -> dict[str, Any]:
        return {
            "seed": failure.seed,
            "at_ms": failure.elapsed_ms,
            "name": failure.failure,
            "why": failure.detail,
            **dict.fromkeys(("scenario", "no_scenario", "needed", "without")),
            **self._shrunk.get(failure.seed, {}),
        }


def _faults(shrunk: Shrunk) -> str:
    """Describe which of the seed's faults are needed to reproduce the failure."""
    if not shrunk.needed:
        return "it fails without any of the seed's faults"
    without = ", ".join(shrunk.without) or "none of the seed's faults"
    return f"it fails without {without}; it needs {', '.join(shrunk.needed)}"
