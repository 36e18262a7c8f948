"""Writes Python values as JSON in an exact form, which can be read back.

In the exact form, null, true, false, finite numbers, text and lists are themselves. Every other
value is an object with one key, which names its type: `{"tuple": [1, 2]}`, `{"map": {"a": 1}}`. The
records of citizens use the same forms.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any
from uuid import UUID

LARGE_BITS = 14_000
"""Integers with more bits are written in hexadecimal, because Python limits decimal ones."""

_MAX_DEPTH = 100
"""Values are written down to this depth, because a value may contain itself."""


def is_json(value: Any, depth: int = _MAX_DEPTH) -> bool:
    """Whether plain JSON can represent the value, so that it needs no exact form."""
    kind = type(value)
    if kind is list:
        return depth > 0 and all(is_json(item, depth - 1) for item in value)
    if kind is dict:
        inner = value.values()
        return is_json(list(inner), depth) and all(type(key) is str for key in value)
    if kind is int:
        return bool(value.bit_length() <= LARGE_BITS)
    return kind in (str, bool, type(None)) or (kind is float and isfinite(value))


def encode(value: Any, depth: int = _MAX_DEPTH) -> Any:
    """The exact form. `decode` turns it into an equal value of the same types.

    A value of any other type becomes `{"other": "its repr"}`, which cannot be read back.
    """
    kind = type(value)
    if kind in _ATOMS:
        name, write, _ = _ATOMS[kind]
        return value if is_json(value) else {name: write(value)}
    if kind in (str, bool, type(None)):
        return value
    if not depth or kind not in (list, tuple, dict, set, frozenset):
        return {"other": repr(value)}
    inner = [encode(item, depth - 1) for item in value]
    if kind is list:
        return inner
    if kind is dict:
        values = [encode(item, depth - 1) for item in value.values()]
        if all(type(key) is str for key in value):
            return {"map": dict(zip(inner, values, strict=True))}
        return {"dict": [inner, values]}
    if kind is not tuple:  # sets are sorted, so that equal ones give equal output
        inner.sort(key=json.dumps)
    return {kind.__name__: inner}


def decode(read: Any) -> Any:
    """The value of an exact form. Raises `ValueError` if `encode` cannot have written it."""
    if isinstance(read, list):
        return [decode(item) for item in read]
    if not isinstance(read, dict):
        return read
    try:
        ((name, content),) = read.items()
        return _READ[name](content)
    except (LookupError, TypeError, ValueError, ArithmeticError) as error:
        raise ValueError(
            f"not an exact form of a value: {json.dumps(read)[:200]}. "
            'Write a dict as {"map": {"a": 1}}'
        ) from error


def exactly(told: dict[str, Any]) -> dict[str, Any]:
    """An operation that `paxos-ray log --json` has printed, with its exact values."""
    return {**told, **{name: decode(value) for name, value in told.get("exact", {}).items()}}


def _base64(content: bytes) -> str:
    return b64encode(content).decode("ascii")


def _from_base64(text: str) -> bytes:
    return b64decode(text, validate=True)


_MICROSECOND = timedelta(microseconds=1)

_ATOMS: dict[type, tuple[str, Callable[[Any], Any], Callable[[Any], Any]]] = {
    bytes: ("base64", _base64, _from_base64),
    bytearray: ("bytearray", _base64, lambda text: bytearray(_from_base64(text))),
    int: ("int", hex, lambda text: int(text, 16)),
    float: ("float", repr, float),
    datetime: ("datetime", datetime.isoformat, datetime.fromisoformat),
    date: ("date", date.isoformat, date.fromisoformat),
    time: ("time", time.isoformat, time.fromisoformat),
    timedelta: (
        "timedelta",  # in microseconds
        lambda value: str(value // _MICROSECOND),
        lambda text: int(text) * _MICROSECOND,
    ),
    Decimal: ("decimal", str, Decimal),
    UUID: ("uuid", str, UUID),
}
"""For each type without inner values: the name of its form, and how it is written and read."""

_READ: dict[str, Callable[[Any], Any]] = {
    "tuple": lambda read: tuple(decode(read)),
    "set": lambda read: set(decode(read)),
    "frozenset": lambda read: frozenset(decode(read)),
    "map": lambda read: {key: decode(item) for key, item in read.items()},
    "dict": lambda read: dict(zip(*decode(read), strict=True)),
    "other": str,
    **{name: read for name, _, read in _ATOMS.values()},
}
