"""`python -m tests.simulator explore`: searches all states of a small simulated island."""

import resource
import sys
import time
from typing import Annotated, Any

import typer
from rich.progress import SpinnerColumn, TextColumn, TimeElapsedColumn

from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.options import Json, number
from paxos_ray.cli.output.render import Progress, fields_json, print_json
from tests.simulator.commands.progress_log import ProgressLog
from tests.simulator.exhaustive import Bounds, Exploration
from tests.simulator.exhaustive import explore as search


def explore(
    citizens: Annotated[
        int,
        typer.Option(
            "--citizens", metavar="NUMBER", help="The initial number of citizens: 1, 3 or 5."
        ),
    ] = 3,
    entries: Annotated[int, number("--entries", "The number of entries proposed.", 0, 100)] = 2,
    reads: Annotated[int, number("--reads", "The number of reads.", 0, 100)] = 0,
    changes: Annotated[int, number("--changes", "The number of membership changes.", 0, 100)] = 0,
    change: Annotated[
        str,
        typer.Option(
            "--change",
            metavar="CHANGE",
            help="The kind of change: emigrate (a citizen leaves) or embark (one joins).",
        ),
    ] = "emigrate",
    elections: Annotated[
        int, number("--elections", "The number of elections triggered by a reported crash.", 0, 100)
    ] = 1,
    crashes: Annotated[int, number("--crashes", "The number of citizen crashes.", 0, 100)] = 1,
    faults: Annotated[
        int, number("--faults", "The number of lost, delayed or duplicated messages.", 0, 100)
    ] = 0,
    alarms: Annotated[
        int, number("--alarms", "The number of timer expirations. With 0, no time passes.", 0, 100)
    ] = 0,
    limit: Annotated[
        int | None, number("--limit", "Stop after this many states, or a few more.")
    ] = None,
    plain: Annotated[
        bool,
        typer.Option("--plain", help="Also explore crashes that no other citizen can detect yet."),
    ] = False,
    as_json: Json = False,
) -> None:
    """Search all states of a small simulated island, within bounds.

    Messages can arrive in any order, and any event that the bounds allow can happen at any time.
    The simulator's checks run in every state. If one fails, the command prints a shortest sequence
    of events that leads to the failure. On Ctrl-C, it prints the results so far.

    With --json, `postures` counts the citizens' local states, `steps` the inputs computed for them,
    `courts` the checker states, `quiet` the states with no messages in flight, and `frontier` the
    states not yet visited.
    """
    try:
        bounds = Bounds(
            citizens=citizens,
            entries=entries,
            reads=reads,
            changes=changes,
            elections=elections,
            crashes=crashes,
            faults=faults,
            alarms=alarms,
            change=change,
        )
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
    exploration = _search_and_print(bounds, limit, not plain, as_json)
    if exploration.finding is not None:
        raise typer.Exit(Exit.WRONG)
    raise typer.Exit(Exit.OK if exploration.complete else Exit.TIMEOUT)


def _search_and_print(
    bounds: Bounds, limit: int | None, reduced: bool, as_json: bool
) -> Exploration:
    """Search with a progress display. The results are printed even after Ctrl-C."""
    began, progress_log, latest = time.monotonic(), ProgressLog(), Exploration(bounds, reduced)
    columns = (SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn())
    progress = Progress(*columns, shown=sys.stderr.isatty())
    task = progress.add_task("0 states", total=None)

    def report(exploration: Exploration) -> None:
        nonlocal latest
        latest = exploration
        rate = exploration.states / max(time.monotonic() - began, 1e-3)
        line = (
            f"{exploration.states:,} states, {rate:,.0f} a second, depth {exploration.depth}, "
            f"frontier {exploration.frontier:,}"
        )
        progress.update(task, description=line)
        progress_log.print_if_due(line)

    try:
        with progress:
            search(bounds, limit, reduced, report)
    finally:
        summary = _json(latest, time.monotonic() - began)
        if as_json:
            print_json(summary)
        else:
            _show(latest, summary)
    return latest


def _json(exploration: Exploration, seconds: float) -> dict[str, Any]:
    finding = exploration.finding
    return {
        "bounds": fields_json(exploration.bounds),
        **fields_json(exploration, "reduced", "complete", "states", "transitions", "quiet"),
        **fields_json(exploration, "depth", "frontier", "postures", "steps", "courts"),
        "seconds": round(seconds, 1),
        "states_per_s": round(exploration.states / max(seconds, 1e-3)),
        "peak_mib": _peak_memory_bytes() >> 20,
        "finding": finding and fields_json(finding),
    }


def _show(exploration: Exploration, summary: dict[str, Any]) -> None:
    finding = exploration.finding
    if finding is not None:
        for step, line in enumerate(finding.path, 1):
            typer.echo(f"{step:3d} {line}")
        typer.echo(f"{finding.name}: {finding.detail}")
    end = "all states" if exploration.complete else f"{exploration.frontier:,} states left"
    if finding is not None:
        end = "a violation"
    typer.echo(
        f"{exploration.states:,} states, {exploration.transitions:,} transitions, depth "
        f"{exploration.depth}, {exploration.quiet:,} quiet, {exploration.postures:,} local "
        f"states of a citizen; {summary['seconds']:,} s, {summary['states_per_s']:,} states/s, "
        f"{summary['peak_mib']:,} MiB: {end}"
    )


def _peak_memory_bytes() -> int:
    """Return this process's peak memory usage."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024
