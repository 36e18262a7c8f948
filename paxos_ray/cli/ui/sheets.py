"""A *sheet* is what the page shows of one object: some facts and some tables. One script draws the
sheets of all kinds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

PAGE_ROWS = 50
TRACEBACK_LENGTH = 8_000

MAX_PARAMETER_LENGTH = 2_000
"""A longer name or key gets no link, because the server limits the length of a URL."""

Cell = str | dict[str, Any]
"""A text; or `{"text": …, "link": parameters of another view}`; or `{"code": …}`. Long code is
folded behind its beginning or its `summary`, unless it is marked as `whole`. A `text` with a `tone`
is a badge, and `{"offer": …}` is a button."""


class Choice(NamedTuple):
    """A filter that sets the URL's parameter `choice` to `value`, and leaves this many `rows`.
    That number is None if it is not known."""

    value: str
    label: str
    rows: int | None


class Field(NamedTuple):
    """A field for the URL's `parameter`. It shows an `example` while it is empty."""

    parameter: str
    label: str
    example: str = ""


@dataclass(frozen=True)
class Offer:
    """An action that applies to a sheet's run, or to its dead `message` (empty for all of them).

    If the action `needs_input`, it has no complete command until the user fills in its dialog.
    Otherwise its command uses these `inputs`."""

    action: str
    label: str
    message: str = ""
    needs_input: bool = False
    inputs: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Table:
    """A table. It shows the sentence `empty` if it has no rows.

    A table with pages names the URL's parameter for its `cursor`, and has the value for the `next`
    page. One with a `search` has a field with that label for the parameter `search`. Its
    `fields` filter it further."""

    title: str
    columns: list[str]
    rows: list[list[Cell]]
    empty: str
    note: str = ""
    search: str = ""
    cursor: str = ""
    next: str | None = None
    choices: list[Choice] = field(default_factory=list)
    fields: list[Field] = field(default_factory=list)
    offers: list[Offer] = field(default_factory=list)


@dataclass(frozen=True)
class Sheet:
    """`kind` says in plain words what the object is. `facts` has texts by their labels. The
    `timeline` of a run is drawn after the first two tables."""

    title: str
    kind: str
    facts: dict[str, str]
    tables: list[Table] = field(default_factory=list)
    timeline: dict[str, Any] | None = None
    offers: list[Offer] = field(default_factory=list)


def code(value: Any) -> Cell:
    """A cell with a user's value."""
    return {"code": texts.literal(value)}


def error(traceback: str) -> Cell:
    """A cell with a traceback, folded behind its last exception."""
    summary = texts.plain(last_exception(traceback))
    return {"code": texts.lines(traceback, TRACEBACK_LENGTH), "summary": summary}


def link(text: str, **parameters: str) -> Cell:
    """A cell with a user's name or key, which leads to the view with these parameters."""
    if any(len(value) > MAX_PARAMETER_LENGTH for value in parameters.values()):
        return texts.plain(text, 200)
    encoded = {name: texts.to_parameter(value) for name, value in parameters.items()}
    return {"text": texts.plain(text, 200), "link": encoded}


def first_rows(
    title: str, columns: list[str], rows: list[list[Cell]], empty: str, advice: str = ""
) -> Table:
    """A table without further pages. If it has too many rows, a note says so, with the `advice`."""
    note = f"These are the first {PAGE_ROWS}. {advice}" if len(rows) > PAGE_ROWS else ""
    return Table(title, columns, rows[:PAGE_ROWS], empty, note.strip())
