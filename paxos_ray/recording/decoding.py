"""Convert parsed JSON back to values; the inverse of `encoding`.

Decoding constructs only plain values and the core types listed here and in `encoding`, so a forged
record cannot execute code.
"""

from binascii import a2b_base64
from collections.abc import Callable
from functools import partial
from typing import Any

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Register, Report
from paxos_ray.core.position import Ballot, Position
from paxos_ray.machines.values import scalar_types
from paxos_ray.recording.encoding import FORMS, MESSAGES, TUPLES, Foreign

MALFORMED = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError)
"""Exceptions that `value` raises for input that `encoding` would never produce."""


def value(parsed: Any) -> Any:
    """Decode a value in the general form, or raise one of `MALFORMED`."""
    if type(parsed) is list:
        return [value(item) for item in parsed]
    if type(parsed) is dict:
        ((name, content),) = parsed.items()
        return _GENERAL[name](content)
    return parsed


def short(form: str, parsed: Any) -> Any:
    """Decode the named short form or `{"!": …}`, or raise one of `MALFORMED`."""
    if type(parsed) is dict and "!" in parsed:
        return value(parsed["!"])
    return None if parsed is None else _SHORT[form](parsed)


_position = partial(short, "position")


def _list(parsed: list[Any]) -> list[Any]:
    if type(parsed) is not list:
        raise TypeError(f"expected a list, got {parsed!r}")
    return [value(item) for item in parsed]


def _tuple(parsed: list[Any]) -> tuple[Any, ...]:
    return tuple(_list(parsed))


def _government(parsed: dict[str, Any]) -> Government:
    citizens = _list(parsed["citizens"])
    seats = ("majority", "minority", "constituents", "acclimated")
    return Government(
        position=_position(parsed["promise"]),
        **{name: _tuple(parsed[name]) for name in seats},
        arrived={id: _position(position) for id, position in parsed["arrived"].items()},
        citizens={citizen.id: citizen for citizen in citizens},
    )


def _entries(runs: list[Any]) -> tuple[Entry, ...]:
    entries = []
    for run in runs:
        at, previous, stamp = _position(run["at"]), _position(run["after"]), value(run["stamp"])
        for body in run["bodies"]:
            entries.append(Entry(at, previous, stamp, value(body)))
            at, previous = Position(at[0], at[1] + 1), at
    return tuple(entries)


def _report(parsed: dict[str, Any]) -> Report:
    return Report(
        value(parsed["government"]),
        _position(parsed["minimum"]),
        _tuple(parsed["acclimated"]),
        _tuple(parsed["reached"]),
        tuple(_tuple(pair) for pair in parsed["silent"]),
        _tuple(parsed.get("loading", [])),
    )


def _message(kind: Callable[..., Any], parsed: dict[str, Any]) -> Any:
    return kind(**{n: short(FORMS[n], x) if n in FORMS else value(x) for n, x in parsed.items()})


def _named(kind: Callable[..., Any], parsed: list[Any]) -> Any:
    return kind(*_list(parsed))


def _mapping(parsed: dict[str, Any]) -> dict[str, Any]:
    return {key: value(item) for key, item in parsed.items()}


_SHORT: dict[str, Callable[[Any], Any]] = {
    "position": lambda parsed: Position(*map(int, parsed.split("/"))),
    "ballot": partial(_named, Ballot),
    "government": value,
    "entries": _entries,
    "register": lambda parsed: Register(
        short("ballot", parsed["ballot"]), short("entries", parsed["entries"])
    ),
    "report": _report,
    "pulse": value,
    "replies": _mapping,
}

_GENERAL: dict[str, Callable[[Any], Any]] = {
    "bytes": lambda parsed: parsed.encode("ascii"),
    "base64": lambda parsed: a2b_base64(parsed, strict_mode=True),
    "int": lambda parsed: int(parsed, 16),
    "float": float,
    "tuple": _tuple,
    "map": _mapping,
    "dict": lambda parsed: dict(zip(*map(_list, parsed), strict=True)),
    **{name: partial(scalar_types.read, name) for name in scalar_types.NAMES},
    "foreign": lambda parsed: Foreign(str(parsed)),
    **{name: partial(_named, kind) for name, kind in TUPLES.items()},
    "citizen": lambda parsed: Citizen(**_mapping(parsed)),
    "government": _government,
    **{name: partial(_message, kind) for name, kind in MESSAGES.items()},
}
