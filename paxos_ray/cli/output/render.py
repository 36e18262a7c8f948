"""Prints command output: JSON for programs, and tables, sentences and prompts for people.

Keys, names, values and errors may contain line breaks and terminal escape sequences. The functions
in this module escape them, so commands must print only through this module.
"""

import json
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from datetime import datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, TextIO

import rich.progress
import typer
from rich.console import Console, ConsoleDimensions
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    ProgressColumn,
    TextColumn,
    TimeElapsedColumn,
)
from rich.table import Table
from rich.text import Text

from paxos_ray import Position
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.machines.values.reprs import CONTROLS_ABOVE_SPACE, escaped

if TYPE_CHECKING:
    from paxos_ray import Government, IslandEvent

_UNLIMITED_WIDTH = 1 << 30  # columns
_CONTROL_IN_JSON = re.compile(f"[{CONTROLS_ABOVE_SPACE}]")  # JSON escapes the others itself


_output: TextIO | None = None  # the original stdout, while stdout is redirected

STYLES = {
    "warning": "yellow",
    "error": "red",
    "healthy": "green",
    "degraded": "yellow",
    "down": "red",
}
"""The color for each event severity and health state."""


def results() -> TextIO:
    """Return the results stream: the real stdout, even inside `only_results`."""
    return sys.stdout if _output is None else _output


@contextmanager
def only_results(others: TextIO) -> Iterator[None]:
    """Reserve stdout for this module's functions while in the context.

    All other output, such as Ray's, goes to `others`.
    """
    global _output
    before, _output = _output, results()
    try:
        with redirect_stdout(others):
            yield
    finally:
        _output = before


def reserve_output() -> None:
    """Send everything except results to stderr until the process exits.

    This is needed for user modules, which may also print from native code, from child processes, or
    at exit.
    """
    global _output
    output = results()
    if output is sys.__stdout__ and sys.__stderr__ is not None:
        output.flush()
        _output = os.fdopen(os.dup(output.fileno()), "w", encoding=output.encoding, closefd=False)
        os.dup2(sys.__stderr__.fileno(), output.fileno())


class _Console(Console):
    """A console with unlimited width outside a terminal, so files are never truncated."""

    @property  # type: ignore[misc] # it is never set
    def size(self) -> ConsoleDimensions:
        """The size of the terminal, if there is one."""
        return super().size if self.file.isatty() else ConsoleDimensions(_UNLIMITED_WIDTH, 25)

    def on_broken_pipe(self) -> None:
        """Raise `BrokenPipeError`. `Console` would exit with 1."""
        raise


class _Results(_Console):
    """A console that prints to the `results` stream."""

    @property  # type: ignore[misc] # it is never set
    def file(self) -> IO[str]:
        """The stream that this console prints to."""
        return super().file if _output is None else _output


out = _Results(emoji=False)
err = _Console(stderr=True, emoji=False)


def beginning(text: str, length: int) -> str:
    """Truncate text to `length` characters, but only when printing to a terminal."""
    return text[:length] if out.file.isatty() else text


def say(message: str, style: str = "") -> None:
    """Print a message on standard error. See `print_line`."""
    print_line(message, style, err)


def print_line(line: str, style: str = "", console: Console = out) -> None:
    """Print a line without interpreting markup in it. The terminal wraps it if it is long."""
    console.print(escaped(line), style=style, markup=False, highlight=False, soft_wrap=True)


def print_prose(text: str, style: str = "") -> None:
    """Print text as a single line, word-wrapped on a terminal."""
    out.print(cell(text, style))


def table(*columns: str, right: Collection[int] = ()) -> Table:
    """Create an empty table that wraps long cells instead of truncating them.

    `right` holds the indexes of the right-aligned columns.
    """
    empty = Table()
    for number, column in enumerate(columns):
        empty.add_column(column, justify="right" if number in right else "left", overflow="fold")
    return empty


def print_table(title: str, rows: Table, notes: Iterable[str] = (), console: Console = out) -> None:
    """Print a title, the table, and a line for each note.

    If the terminal is too narrow for the table, each row is printed as one line of text."""
    print_line(title, "bold", console)
    width = console.measure(rows, options=console.options.update(width=_UNLIMITED_WIDTH)).maximum
    if width <= console.width:
        console.print(rows)
    else:
        for row in zip(*(column.cells for column in rows.columns), strict=True):
            cells = zip(rows.columns, map(str, row), strict=True)
            line = ", ".join(f"{column.header} {text}".strip() for column, text in cells if text)
            print_line(line, "", console)
    for note in notes:
        print_line(note, "", console)


def cell(text: str, style: str = "") -> Text:
    """Create a one-line cell. In a plain `str`, Rich would treat brackets as markup."""
    return Text(escaped(text), style=style, overflow="fold")


def to_json(value: Any, indent: int | None = None) -> str:
    """Serialize to valid JSON, using only characters that stdout can encode."""
    encoding = getattr(results(), "encoding", None) or "utf-8"
    ascii_only = not encoding.lower().startswith("utf")
    text = json.dumps(value, indent=indent, ensure_ascii=ascii_only, allow_nan=False)
    return _CONTROL_IN_JSON.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def print_json(value: dict[str, Any]) -> None:
    """Print `value` as one JSON object on standard output."""
    _write(to_json(value, indent=2))


def print_row(*fields: object) -> None:
    """Print one row of a listing: tab-separated fields, or the result of `to_json`."""
    _write("\t".join(escaped(str(field)) for field in fields))


def print_value(text: str) -> None:
    """Print a single value, verbatim to a file or pipe.

    On a terminal, control characters other than tabs and newlines are escaped.
    """
    _write(escaped(text, keep="\t\n") if results().isatty() else text)


def _write(text: str) -> None:
    """Print a line and flush, escaping characters that stdout cannot encode."""
    output = results()
    encoding = output.encoding or "utf-8"
    output.write(text.encode(encoding, "backslashreplace").decode(encoding) + "\n")
    output.flush()


def fields_json(part: Any, *names: str) -> dict[str, Any]:
    """Return a dataclass's or named tuple's fields, with positions and times as strings.

    `names` selects the fields and defaults to all of them.
    """
    return {name: _field_json(getattr(part, name)) for name in names or type(part).__annotations__}


def _field_json(value: object) -> object:
    if isinstance(value, datetime):
        return value.isoformat()
    return str(value) if isinstance(value, Position) else value


def government_json(government: Government) -> dict[str, Any]:
    """Convert a government to a JSON object. Seats are lists of IDs, leader first."""
    return {
        "promise": str(government.position),
        **fields_json(government, "majority", "minority", "constituents"),
        "acclimated": sorted(government.acclimated),
    }


class Progress(rich.progress.Progress):
    """A progress bar on stderr, hidden unless `shown` is set.

    Other output to the same terminal appears above the bar.
    """

    def __init__(self, *columns: ProgressColumn, shown: bool) -> None:
        redirected = sys.stdout.isatty()
        super().__init__(*columns, console=err, disable=not shown, redirect_stdout=redirected)

    @classmethod
    def counting(cls, *columns: ProgressColumn, shown: bool) -> Progress:
        """Create a bar that shows the task description and the completed and total counts."""
        first = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
        return cls(*first, TimeElapsedColumn(), *columns, shown=shown)

    def stop(self) -> None:
        """Stop the bar if enabled. Before Rich 14.3, a disabled bar printed a blank line."""
        if not self.disable:
            super().stop()


def write_file(path: Path, text: str) -> None:
    """Write a results file, creating its directory if needed. Raises `CommandError`."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
    except OSError as error:
        raise CommandError(f"{path} could not be written: {error.strerror}", Exit.BROKEN) from None


def show_event(event: IslandEvent) -> None:
    """Print an event's local time and text on one line."""
    when = datetime.fromtimestamp(event.time).astimezone().strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    print_prose(f"{when}  {event.text}", STYLES.get(event.severity, ""))


def can_ask() -> bool:
    """Return whether the user can be prompted: both stdin and stderr are terminals."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))


def confirm(question: str) -> None:
    """Prompt for confirmation. Raises `CommandError` unless the answer is `y` or `yes`."""
    typer.echo(f"{escaped(question)} [y/N] ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not answer.endswith("\n"):  # Ctrl-D does not end the line
        typer.echo(err=True)
    if answer.strip().lower() not in ("y", "yes"):
        raise CommandError("nothing was changed", Exit.REFUSED)
