"""`paxos-ray replay`: replays recorded citizen runs and compares their outputs."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from operator import eq
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.progress import BarColumn, DownloadColumn, TextColumn, TimeRemainingColumn

from paxos_ray.cli import options
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Json
from paxos_ray.cli.output.render import (
    Progress,
    cell,
    err,
    fields_json,
    print_json,
    print_line,
    print_table,
    say,
    table,
)
from paxos_ray.simulation import (
    Difference,
    RecordError,
    Replayed,
    Torn,
    diagram,
    incidents,
    records,
    replay,
    runs,
)

_WIDTH = 600  # characters to show from a long line
_LEAD = 200  # characters to show before the difference
_MAX_INCIDENT_BYTES = 32 << 20  # total record size; unlike a replay, a diagram is held in memory


@dataclass(frozen=True, slots=True)
class ReplayResult:
    """The result for one file: a replay, or the reason the file was rejected."""

    file: str
    replayed: Replayed | None
    refused: str | None = None
    line: int | None = None  # the invalid line that caused the rejection, if any

    @property
    def difference(self) -> Difference | None:
        """The first difference between the replay and the record; None if there is none."""
        return None if self.replayed is None else self.replayed.difference

    @property
    def identical(self) -> bool:
        """Whether the replay matches the recording."""
        return self.refused is None and self.difference is None


def replay_records(
    place: Annotated[
        Path,
        typer.Argument(
            metavar="DIR|FILE",
            parser=options.path("any", exists=True),
            help="A record file, or a directory to search recursively for records.",
        ),
    ],
    up_to_torn: Annotated[
        bool,
        typer.Option(
            "--up-to-torn",
            help="If a record's last line is truncated, replay the lines before it. By default, "
            "the record is rejected.",
        ),
    ] = False,
    as_json: Json = False,
) -> None:
    """Replay citizens' records and compare the results.

    Feeds each recorded input to a new Legislator (the protocol state machine), which must produce
    the recorded output. For each citizen, the command prints how many inputs, entries and
    governments matched, followed by the first difference and the lines leading up to it. If there
    are no differences, it also lists elections and unresponsive citizens, which you can view with
    paxos-ray ui.
    """
    try:
        files = records(place)
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}", Exit.REFUSED) from None
    if not files:
        raise CommandError(f"there is no record in {place}", Exit.REFUSED)
    size = sum(file.stat().st_size for file in files if file.exists())
    columns = (TextColumn("replaying"), BarColumn(), DownloadColumn(), TimeRemainingColumn())
    with Progress(*columns, shown=err.is_terminal) as progress:
        bar = progress.add_task("", total=size)
        passed = partial(progress.advance, bar)
        results = [_replay_file(file, place, up_to_torn, passed) for file in files]
    if as_json:
        identical = all(result.identical for result in results)
        print_json({"identical": identical, "records": [*map(_result_json, results)]})
    else:
        if size <= _MAX_INCIDENT_BYTES and all(result.identical for result in results):
            _show_incidents(files)
        _show(results)
    if any(result.difference is not None for result in results):
        raise typer.Exit(Exit.WRONG)
    if any(result.refused is not None for result in results):
        raise typer.Exit(Exit.REFUSED)


def _replay_file(
    file: Path, place: Path, up_to_torn: bool, passed: Callable[[int], None]
) -> ReplayResult:
    name = str(file.relative_to(place)) if file != place else file.name
    try:
        return ReplayResult(name, replay(file.absolute(), up_to_torn=up_to_torn, passed=passed))
    except RecordError as error:
        has_valid_lines = isinstance(error, Torn) and error.line > 1
        hint = "; --up-to-torn replays the lines before it" if has_valid_lines else ""
        return ReplayResult(name, None, f"{error}{hint}", error.line)
    except OSError as error:
        return ReplayResult(name, None, f"{file}: {error.strerror}")


# -- JSON ------------------------------------------------------------------------------------


def _result_json(result: ReplayResult) -> dict[str, Any]:
    """Convert one record's result to a JSON object. Fields that do not apply are null."""
    replayed, difference = result.replayed, result.difference
    return {
        "file": result.file,
        "citizen": replayed and replayed.citizen,
        "inputs": replayed and replayed.inputs,
        "entries": replayed and replayed.entries,
        "governments": replayed and replayed.governments,
        "torn_line": replayed and replayed.torn,
        "refused": result.refused and {"why": result.refused, "line": result.line},
        "difference": difference
        and {
            **fields_json(difference, "line", "parts", "recorded", "came"),
            "before": [{"line": line, "text": text} for line, text in difference.before],
        },
    }


# -- text ------------------------------------------------------------------------------------


def _show_incidents(files: list[Path]) -> None:
    for name, run in runs(files).items():
        failures = [incident for incident in incidents(diagram(run)) if incident.severity != "info"]
        if failures:
            print_line(f"Incidents in {name}", "bold")
        for incident in failures:
            print_line(f"{incident.begins / 1000:9.3f} s  {incident.text}")


def _show(results: list[ReplayResult]) -> None:
    rows = table("record", "citizen", "inputs", "entries", "governments", "", right=(2, 3, 4))
    for result in results:
        replayed = result.replayed
        if replayed is None:
            rows.add_row(cell(result.file), "", "", "", "", "REFUSED", style="red")
            continue
        counts = (replayed.inputs, replayed.entries, replayed.governments)
        verdict = "identical"
        if replayed.difference is not None:
            verdict = f"DIFFERS in line {replayed.difference.line}"
        names = (cell(result.file), cell(replayed.citizen))
        rows.add_row(*names, *(f"{value:,}" for value in counts), verdict)
    print_table("Replay", rows)
    for result in results:
        if result.refused is not None:
            say(f"paxos-ray: {result.refused}", "red")
        elif result.difference is not None:
            _show_difference(result.file, result.difference)
        elif result.replayed is not None and result.replayed.torn is not None:
            print_line(
                f"{result.file}: line {result.replayed.torn}, the last, is cut off and skipped"
            )
    if all(result.identical for result in results):
        total = sum(result.replayed.inputs for result in results if result.replayed)
        citizens = f"{len(results)} citizens" if len(results) > 1 else "one citizen"
        print_line(f"All {total:,} inputs of {citizens} gave the recorded outputs.", "green")


def _show_difference(file: str, difference: Difference) -> None:
    """Print the preceding lines, the input, and each part of the output that differs."""
    print_line(f"{file}, line {difference.line}: the first difference", "bold red")
    for number, text in difference.before:
        print_line(f"{number:>8}  {_short(text)}", "dim")
    outputs = ("gives", "raises", "state")
    input_fields = {
        name: value for name, value in difference.recorded.items() if name not in outputs
    }
    print_line(f"{difference.line:>8}  {_short(json.dumps(input_fields))}")
    for part in difference.parts:
        _show_part(part, difference)
    if not difference.parts:
        print_line("          the values are equal, but are written differently", "red")


def _show_part(part: str, difference: Difference) -> None:
    """Print where a part first differs, with context from the record and the replay."""
    lines = (difference.recorded, difference.came)
    recorded, replayed = (json.dumps(line[part]) if part in line else "nothing" for line in lines)
    if all(part in line for line in lines):
        if path := _path(*(line[part] for line in lines)):
            print_line(f"          {part} differs first at {'/'.join(path)}", "red")
    same = sum(1 for _ in takewhile(bool, map(eq, recorded, replayed)))
    for word, text in (("recorded", recorded), ("replayed", replayed)):
        print_line(f"          {part}, {word}: {_short(text, max(0, same - _LEAD))}", "red")


def _path(one: Any, other: Any) -> list[str]:
    """Return the path of keys and indexes to the first difference between two values."""
    if type(one) is type(other) is list:
        one, other = (dict(enumerate(value)) for value in (one, other))
    if type(one) is type(other) is dict:
        for key in {**one, **other}:
            if key not in one or key not in other:
                return [str(key)]
            if json.dumps(one[key]) != json.dumps(other[key]):
                return [str(key), *_path(one[key], other[key])]
    return []


def _short(text: str, start: int = 0) -> str:
    """Truncate a long string to `_WIDTH` characters, beginning at `start`."""
    if len(text) <= _WIDTH:
        return text
    cut, end = "…" if start else "", start + _WIDTH
    if end >= len(text):
        return f"{cut}{text[start:]} ({len(text):,} characters)"
    return f"{cut}{text[start:end]}… ({len(text):,} characters)"
