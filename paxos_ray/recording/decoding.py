"""The inverse of `encoding`: from parsed JSON to values.

Only plain values and the core's own types are made, which are listed here and in `encoding`:
nothing that a forged record contains is executed.
"""

from __future__ import annotations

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
"""What `value` raises for input that `encoding` does not write."""


def value(read: Any) -> Any:
    """A value from its general form. Raises one of `MALFORMED`."""
    if type(read) is list:
        return [value(each) for each in read]
    if type(read) is dict:
        ((name, content),) = read.items()
        return _GENERAL[name](content)
    return read


def short(form: str, read: Any) -> Any:
    """A value from the short form of that name, or from `{"!": …}`. Raises one of `MALFORMED`."""
    if type(read) is dict and "!" in read:
        return value(read["!"])
    return None if read is None else _SHORT[form](read)


_position = partial(short, "position")


def _list(read: list[Any]) -> list[Any]:
    if type(read) is not list:
        raise TypeError(f"a list is expected, not {read!r}")
    return [value(each) for each in read]


def _tuple(read: list[Any]) -> tuple[Any, ...]:
    return tuple(_list(read))


def _government(read: dict[str, Any]) -> Government:
    citizens = _list(read["citizens"])
    seats = ("majority", "minority", "constituents", "acclimated")
    return Government(
        position=_position(read["promise"]),
        **{name: _tuple(read[name]) for name in seats},
        arrived={id: _position(each) for id, each in read["arrived"].items()},
        citizens={each.id: each for each in citizens},
    )


def _entries(runs: list[Any]) -> tuple[Entry, ...]:
    entries = []
    for run in runs:
        at, previous, stamp = _position(run["at"]), _position(run["after"]), value(run["stamp"])
        for body in run["bodies"]:
            entries.append(Entry(at, previous, stamp, value(body)))
            at, previous = Position(at[0], at[1] + 1), at
    return tuple(entries)


def _report(read: dict[str, Any]) -> Report:
    return Report(
        value(read["government"]),
        _position(read["minimum"]),
        _tuple(read["acclimated"]),
        _tuple(read["reached"]),
        tuple(_tuple(pair) for pair in read["silent"]),
        _tuple(read.get("loading", [])),
    )


def _message(kind: Callable[..., Any], read: dict[str, Any]) -> Any:
    return kind(**{n: short(FORMS[n], x) if n in FORMS else value(x) for n, x in read.items()})


def _named(kind: Callable[..., Any], read: list[Any]) -> Any:
    return kind(*_list(read))


def _mapping(read: dict[str, Any]) -> dict[str, Any]:
    return {key: value(each) for key, each in read.items()}


_SHORT: dict[str, Callable[[Any], Any]] = {
    "position": lambda read: Position(*map(int, read.split("/"))),
    "ballot": partial(_named, Ballot),
    "government": value,
    "entries": _entries,
    "register": lambda read: Register(
        short("ballot", read["ballot"]), short("entries", read["entries"])
    ),
    "report": _report,
    "pulse": value,
    "replies": _mapping,
}

_GENERAL: dict[str, Callable[[Any], Any]] = {
    "bytes": lambda read: read.encode("ascii"),
    "base64": lambda read: a2b_base64(read, strict_mode=True),
    "int": lambda read: int(read, 16),
    "float": float,
    "tuple": _tuple,
    "map": _mapping,
    "dict": lambda read: dict(zip(*map(_list, read), strict=True)),
    **{name: partial(scalar_types.read, name) for name in scalar_types.NAMES},
    "foreign": lambda read: Foreign(str(read)),
    **{name: partial(_named, kind) for name, kind in TUPLES.items()},
    "citizen": lambda read: Citizen(**_mapping(read)),
    "government": _government,
    **{name: partial(_message, kind) for name, kind in MESSAGES.items()},
}
