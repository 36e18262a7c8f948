"""Prints the output of the commands: JSON for programs, tables and sentences for people.

Keys, names, values and errors may contain line breaks and terminal escape sequences. The functions
of this module escape them, so commands print through nothing else.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from typing import IO, TYPE_CHECKING, Any, TextIO

import rich.progress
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
from paxos_ray.machines.values.reprs import CONTROLS_ABOVE_SPACE, escaped

if TYPE_CHECKING:
    from paxos_ray import Government

MINUTE_S = 60.0
_UNLIMITED_WIDTH = 1 << 30  # columns
_CONTROL_IN_JSON = re.compile(f"[{CONTROLS_ABOVE_SPACE}]")  # JSON escapes the others itself


_output: TextIO | None = None  # standard output, while that is redirected


def results() -> TextIO:
    """The stream for results: standard output, even while that is redirected by `only_results`."""
    return sys.stdout if _output is None else _output


@contextmanager
def only_results(others: TextIO) -> Iterator[None]:
    """A context in which only the functions of this module print on standard output. All other
    output, such as Ray's, goes to `others`."""
    global _output
    before, _output = _output, results()
    try:
        with redirect_stdout(others):
            yield
    finally:
        _output = before


def reserve_output() -> None:
    """Send all but results to standard error, until the process ends. This is for the modules of
    users, which may also print from compiled code, in child processes, or at the exit."""
    global _output
    output = results()
    if output is sys.__stdout__ and sys.__stderr__ is not None:
        output.flush()
        _output = os.fdopen(os.dup(output.fileno()), "w", encoding=output.encoding, closefd=False)
        os.dup2(sys.__stderr__.fileno(), output.fileno())


class _Console(Console):
    """A console with unlimited width unless it is a terminal, so that nothing is cut in files."""

    @property  # type: ignore[misc] # it is never set
    def size(self) -> ConsoleDimensions:
        """The size of the terminal, if there is one."""
        return super().size if self.file.isatty() else ConsoleDimensions(_UNLIMITED_WIDTH, 25)

    def on_broken_pipe(self) -> None:
        """Raise `BrokenPipeError`. `Console` would exit with 1."""
        raise


class _Results(_Console):
    """A console for results, see `results`."""

    @property  # type: ignore[misc] # it is never set
    def file(self) -> IO[str]:
        """The stream that this console prints to."""
        return super().file if _output is None else _output


out = _Results(emoji=False)
err = _Console(stderr=True, emoji=False)


def beginning(text: str, length: int) -> str:
    """The first `length` characters of the text on a terminal, and all of it in a file."""
    return text[:length] if out.file.isatty() else text


def say(message: str, style: str = "") -> None:
    """Print a message on standard error. See `print_line`."""
    print_line(message, style, err)


def print_line(line: str, style: str = "", console: Console = out) -> None:
    """Print a line without interpreting markup in it. The terminal wraps it if it is long."""
    console.print(escaped(line), style=style, markup=False, highlight=False, soft_wrap=True)


def print_prose(text: str, style: str = "") -> None:
    """Print sentences as one line, which on a terminal is wrapped between words."""
    out.print(cell(text, style))


def table(*columns: str, right: Collection[int] = ()) -> Table:
    """An empty table that wraps long cells instead of cutting them. `right` has the numbers of the
    columns that are aligned to the right."""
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
    """A cell with this text, on one line. In a `str`, rich would interpret brackets as markup."""
    return Text(escaped(text), style=style, overflow="fold")


def to_json(value: Any, indent: int | None = None) -> str:
    """Valid JSON, with only characters that standard output can encode."""
    encoding = getattr(results(), "encoding", None) or "utf-8"
    ascii_only = not encoding.lower().startswith("utf")
    text = json.dumps(value, indent=indent, ensure_ascii=ascii_only, allow_nan=False)
    return _CONTROL_IN_JSON.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def print_json(value: dict[str, Any]) -> None:
    """Print `value` as one JSON object on standard output."""
    _write(to_json(value, indent=2))


def print_row(*fields: object) -> None:
    """Print one line of a list: its fields with tabs between them, or the result of `to_json`."""
    _write("\t".join(escaped(str(field)) for field in fields))


def print_value(text: str) -> None:
    """Print a single value. Files and pipes get it exactly. A terminal gets its tabs and line
    breaks, but no other control characters."""
    _write(escaped(text, keep="\t\n") if results().isatty() else text)


def _write(text: str) -> None:
    """Print a text and a line break, and flush. Characters that standard output cannot encode are
    escaped."""
    output = results()
    encoding = output.encoding or "utf-8"
    output.write(text.encode(encoding, "backslashreplace").decode(encoding) + "\n")
    output.flush()


def fields_json(part: Any, *names: str) -> dict[str, Any]:
    """The fields `names` of a dataclass or named tuple, by default all, with positions as text."""
    fields = {name: getattr(part, name) for name in names or type(part).__annotations__}
    return {
        name: str(value) if isinstance(value, Position) else value for name, value in fields.items()
    }


def government_json(government: Government) -> dict[str, Any]:
    """A government as a JSON object: the seats are lists of ids, with the leader first."""
    return {
        "promise": str(government.position),
        **fields_json(government, "majority", "minority", "constituents"),
        "acclimated": sorted(government.acclimated),
    }


class Progress(rich.progress.Progress):
    """A progress bar on standard error, if it is `shown`. Output on the same terminal is printed
    above it."""

    def __init__(self, *columns: ProgressColumn, shown: bool) -> None:
        redirected = sys.stdout.isatty()
        super().__init__(*columns, console=err, disable=not shown, redirect_stdout=redirected)

    @classmethod
    def counting(cls, *columns: ProgressColumn, shown: bool) -> Progress:
        """A bar with the description of its task, and how many of the total are done."""
        first = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
        return cls(*first, TimeElapsedColumn(), *columns, shown=shown)

    def stop(self) -> None:
        """Works around rich before 14.3, where a disabled bar printed an empty line at its end."""
        if not self.disable:
            super().stop()


class ProgressLog:
    """Prints the progress of long work once a minute, if standard error is not a terminal. On a
    terminal there is a progress bar instead."""

    def __init__(self) -> None:
        self._due = time.monotonic() + MINUTE_S

    def print_if_due(self, line: str) -> None:
        """Print `line` if a minute has passed since the last one. Can be called often."""
        now = time.monotonic()
        if now >= self._due and not sys.stderr.isatty():
            self._due = now + MINUTE_S
            say(line)
