"""`paxos-ray runs logs`: reads a run's printed and logged output from Ray's files."""

import re
from contextlib import closing
from typing import TYPE_CHECKING, Annotated, Final

import typer

from paxos_ray.cli import folders
from paxos_ray.cli.commands.targets import (
    RunTarget,
)
from paxos_ray.cli.options import JsonLines
from paxos_ray.cli.output.render import fields_json, print_row, print_value, say, to_json
from paxos_ray.cli.signals import until_pipe_closes
from paxos_ray.machines.values.reprs import escaped

if TYPE_CHECKING:
    from paxos_ray.island.run_logs import LogPart, LogSource

_NO_LOGS_HINT = (
    "No records were found: the run has written nothing to sys.stdout or sys.stderr. By default, "
    'Python logs only warnings and errors: for more, call logging.basicConfig(level="INFO") in the '
    "hosts. Output from subprocesses and a step's own threads is available only for detached steps."
)

_STYLES: Final = re.compile(r"\x1b\[[0-9;]*[mAK]")
"""Matches color codes and the codes that progress bars use to move up and erase a line."""


def logs(
    target: RunTarget,
    with_replays: Annotated[
        bool, typer.Option("--replays", help="Include output that was logged again during replays.")
    ] = False,
    as_json: JsonLines = False,
) -> None:
    """Show what a run's method and steps printed and logged.

    The output is read from Ray's files on the nodes and grouped by process. A missing node or file
    is reported on standard error (with --json, as `missing` instead of `text`), and the exit code
    is still 0. Output from Ray tasks and child runs is not included.
    """
    folders.refuse(
        target.address,
        "runs on an embedded island print and log in its program, so check that program's output "
        "and log. Use `paxos-ray runs show` to see step errors",
    )
    with until_pipe_closes(), target.run() as run:
        from paxos_ray.island.run_logs import log_sources, read_logs  # imports Ray

        found = target.call(log_sources, run)
        if found.continuations:
            say("The run has continued as new. These logs start at its latest continuation.")
        if not found.is_complete:
            say("A host from an earlier release worked on the run. Its records are not included.")
        heading = ""
        has_gaps = False
        with closing(read_logs(found, with_replays, target.timeout)) as parts:
            for part in parts:
                has_gaps |= part.missing is not None
                last_heading = heading
                if part.texts:
                    heading = f"==> {_describe(part.source)}, std{part.stream} <=="
                if as_json:
                    _print_json(part)
                else:
                    _print_text(part, heading if heading != last_heading else "")
        if not (heading or has_gaps):
            say(_NO_LOGS_HINT if found.sources else "No host has recorded any work on the run.")


def _describe(source: LogSource) -> str:
    process = source.process
    work = "host" if source.step is None else f"step {source.step}, attempt {source.attempt}"
    return f"{work}, process {process.pid} on {process.address}"


def _print_text(part: LogPart, heading: str) -> None:
    if part.missing:
        say(f"Logs are missing for the {_describe(part.source)}: {part.missing}.")
    if heading:
        print_row(heading)
    if part.texts:
        lines = "\n".join(part.texts).split("\n")
        print_value("\n".join(map(_readable, lines)))


def _readable(line: str) -> str:
    """Strip colors from a line and keep only the final state of a progress bar."""
    states = _STYLES.sub("", line).split("\r")
    last = next((state for state in reversed(states) if state.strip()), "")
    return escaped(last, keep="\t")


def _print_json(part: LogPart) -> None:
    process = part.source.process
    fields = {
        **fields_json(part.source, "step", "attempt"),
        **fields_json(process, "address", "pid"),
        "node_id": process.node_id or None,
        "stream": part.stream and f"std{part.stream}",
    }
    rows = [{**fields, "text": None, "missing": part.missing}] if part.missing else []
    rows += [{**fields, "text": text, "missing": None} for text in part.texts]
    if rows:
        print_value("\n".join(map(to_json, rows)))
