"""A *sheet* is the page's view of one object, made up of facts and tables.

Links lead to the sheets of durable actors and their runs, and contain URL-encoded actor keys.

A single script renders the sheets for all object kinds.
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paxos_ray.cli.commands.targets import KEY_CLASSES, ActorKey, KeyType, type_of
from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

PAGE_ROWS = 50
TRACEBACK_LENGTH = 8_000
_LINK_LENGTH = 200

MAX_PARAMETER_LENGTH = 2_000
"""Longer names and keys are not linked, because the server limits URL length."""

Cell = str | dict[str, Any]
"""A table cell: a string, `{"text": …, "link": another view's parameters}` or `{"code": …}`.

Long code is collapsed to its first part or its `summary`, unless it is marked as `whole`. A `text`
with a `tone` is a badge, and `{"offer": …}` is a button.
"""


class Choice(NamedTuple):
    """A filter that sets the `choice` URL parameter to `value`.

    `rows` is the number of matching rows, or None if unknown.
    """

    value: str
    label: str
    rows: int | None


class Field(NamedTuple):
    """An input field for a URL `parameter`, with `example` as its placeholder."""

    parameter: str
    label: str
    example: str = ""


@dataclass(frozen=True)
class Offer:
    """An action on a sheet's run or on a dead `message` (empty for all messages).

    If `needs_input` is set, the command is incomplete until the user fills in the dialog.
    Otherwise, the command uses `inputs`.
    """

    action: str
    label: str
    message: str = ""
    needs_input: bool = False
    inputs: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Table:
    """A table on a sheet.

    Attributes:
        empty: The message to show if there are no rows.
        search: The label of the field for the `search` parameter, if there is one.
        cursor: The name of the URL parameter used for pagination, if any.
        next: The cursor value for the next page.
        fields: Additional filter fields.
    """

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
    """The page's view of one object.

    Attributes:
        kind: What the object is, in plain words.
        facts: Display values by label.
        timeline: A run's timeline, which is drawn after the first two tables.
    """

    title: str
    kind: str
    facts: dict[str, str]
    tables: list[Table] = field(default_factory=list)
    timeline: dict[str, Any] | None = None
    offers: list[Offer] = field(default_factory=list)


def code(value: Any) -> Cell:
    """Return a cell that displays a user value."""
    return {"code": texts.literal(value)}


def error(traceback: str) -> Cell:
    """Return a cell with a traceback, collapsed to its last exception."""
    summary = texts.plain(last_exception(traceback))
    return {"code": texts.lines(traceback, TRACEBACK_LENGTH), "summary": summary}


def link(text: str, **parameters: str) -> Cell:
    """Return a cell that links a user-defined name or key to the view for `parameters`."""
    return _link(texts.name_text(text, _LINK_LENGTH), **parameters)


def _link(text: str, /, **parameters: str) -> Cell:
    if any(len(value) > MAX_PARAMETER_LENGTH for value in parameters.values()):
        return text
    encoded = {name: texts.to_parameter(value) for name, value in parameters.items()}
    return {"text": text, "link": encoded}


def first_rows(
    title: str, columns: list[str], rows: list[list[Cell]], empty: str, advice: str = ""
) -> Table:
    """Build an unpaginated table. If rows are cut off, adds a note that includes `advice`."""
    note = f"Showing the first {PAGE_ROWS}. {advice}" if len(rows) > PAGE_ROWS else ""
    return Table(title, columns, rows[:PAGE_ROWS], empty, note.strip())


def actor_link(group: str, key: ActorKey) -> Cell:
    """Return a cell that links to an actor's sheet."""
    return _link(texts.key_label(key, _LINK_LENGTH), object=group, key=key_parameter(key))


def run_link(group: str, key: ActorKey, id: str) -> Cell:
    """Return a cell that links to a run's sheet."""
    return link(id, object=group, key=key_parameter(key), run=id)


def key_parameter(key: ActorKey) -> str:
    """Encode a key with its type, such as `integer:7`."""
    return f"{type_of(key)}:{key}"


def parse_key(parameter: str) -> ActorKey:
    """Decode a key encoded by `key_parameter`. Raises `ValueError`."""
    name, _, text = parameter.partition(":")
    if name not in KEY_CLASSES:
        raise ValueError("an actor key must begin with text:, integer: or uuid:")
    key: ActorKey = KEY_CLASSES[KeyType(name)](text)
    return key
