"""`paxos-ray log`: prints an island's log entries as they are committed."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from paxos_ray import Position
from paxos_ray.cli import folders
from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.exact import encode, is_json
from paxos_ray.cli.options import json_lines, number, time_limit
from paxos_ray.cli.output.render import government_json, print_row, results, say, to_json
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import Government, Island, LogEntry, LogOperation

_POSITION = re.compile(r"(\d+)/(\d+)")
EARLIEST = Position(0, 0)
_MAX_VALUE_CHARS = 200  # longer values are truncated on a terminal


def log(
    target: IslandTarget,
    since: Annotated[
        str | None,
        typer.Option(
            "--since",
            metavar="POSITION",
            help="Start after this position, such as 7/12. Use `earliest` to start at the oldest "
            "retained entry. By default, only new entries are printed.",
        ),
    ] = None,
    count: Annotated[int | None, number("--count", "Exit after this many entries.")] = None,
    timeout: Annotated[
        float | None, time_limit("Give up if no entry is committed for this long.")
    ] = None,
    as_json: Annotated[bool, json_lines("per entry")] = False,
) -> None:
    """Print an island's log entries as they are committed.

    Runs until Ctrl-C or until the island shuts down. Each line starts with the entry's log
    position. To resume later, pass the last position as --since.
    """
    begin = None if since is None else _position(since)
    short = results().isatty()
    with until_pipe_closes(), target.attached() as island:
        if folders.lacks_program(target.name):
            say("No program is running the island. Only entries from now on are printed.")
        if begin == EARLIEST:
            begin = _earliest(island)
        with island.log(begin, timeout_s=timeout) as stream:
            for printed, entry in enumerate(stream, 1):
                head = [] if as_json else [entry.position, f"{entry.stamp_ms / 1000:.3f}"]
                for line in _as_json(entry) if as_json else _as_text(entry, short):
                    print_row(*head, line)
                if printed == count:
                    return


def _position(text: str) -> Position:
    """Parse a log position. Returns `EARLIEST` for "earliest"."""
    if text == "earliest":
        return EARLIEST
    match = _POSITION.fullmatch(text)
    if match is None:
        message = f"{text!r} is not a position: use a form such as 7/12, or `earliest`."
        raise typer.BadParameter(message, param_hint="--since")
    return Position(int(match[1]), int(match[2]))


def _earliest(island: Island) -> Position | None:
    """Return the earliest position any citizen can stream after, or None if none responds."""
    starts = (citizen.stream_from for citizen in island.status().citizens)
    return min((since for since in starts if since is not None), default=None)


def _as_json(entry: LogEntry) -> Iterator[str]:
    fields: dict[str, Any] = {"promise": str(entry.position), "stamp_ms": entry.stamp_ms}
    if entry.government is not None:
        fields["government"] = government_json(entry.government)
    if entry.session is not None:
        fields["session"] = str(entry.session)
        fields["operations"] = [_operation_json(operation) for operation in entry.operations]
    if entry.raw is not None:
        fields["raw"] = repr(entry.raw)
        fields["exact"] = {"raw": encode(entry.raw)}
    yield to_json(fields)


def _operation_json(operation: LogOperation) -> dict[str, Any]:
    """Convert an operation to a JSON object.

    Values that JSON cannot represent become strings, and `exact` holds their exact form.
    """
    fields = operation.jsonable()
    values: dict[str, Any] = {"arguments": list(operation.arguments)}
    if operation.error is None:
        values["value"] = operation.value
    if not is_json(values):
        fields["exact"] = {name: encode(value) for name, value in values.items()}
    return fields


def _as_text(entry: LogEntry, short: bool) -> Iterator[str]:
    """Describe an entry, one line per operation. `short` truncates long values."""
    show = _short if short else repr
    if entry.government is not None:
        yield _government(entry.government)
    elif entry.session == entry.position:
        yield f"session {entry.session} opens"
    elif entry.raw is not None:
        yield f"unreadable: {show(entry.raw)}"
    elif entry.session is None:
        yield "time passes"
    elif not entry.operations:
        yield f"session {entry.session} is alive"
    for operation in entry.operations:
        arguments = ", ".join(map(show, operation.arguments))
        outcome = (
            f"-> {show(operation.value)}"
            if operation.error is None
            else f"raises {type(operation.error).__name__}: {operation.error}"
        )
        yield f"{operation.object}.{operation.method}({arguments}) {outcome}"


def _government(government: Government) -> str:
    seats = ((seat, getattr(government, seat)) for seat in ("majority", "minority", "constituents"))
    return "government: " + ", ".join(f"{seat} {' '.join(ids)}" for seat, ids in seats if ids)


def _short(value: Any) -> str:
    text = repr(value)
    return (
        text
        if len(text) <= _MAX_VALUE_CHARS
        else f"{text[:_MAX_VALUE_CHARS]}… ({len(text)} characters)"
    )
