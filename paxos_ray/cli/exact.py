"""Serializes Python values to JSON in an "exact form" that round-trips.

Null, booleans, finite numbers, strings and lists are written as plain JSON. Every other value is an
object with a single key that names its type: `{"tuple": [1, 2]}`, `{"map": {"a": 1}}`. Citizen
records use the same forms.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any
from uuid import UUID

LARGE_BITS = 14_000
"""Integers with more bits are written in hex, because Python limits decimal conversion."""

_MAX_DEPTH = 100
"""The maximum nesting depth to serialize, because a value may contain itself."""


def is_json(value: Any, depth: int = _MAX_DEPTH) -> bool:
    """Return whether plain JSON can represent the value without the exact form."""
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
    """Return the exact form, which `decode` restores to an equal value of the same types.

    A value of an unsupported type becomes `{"other": "its repr"}`, which cannot be restored.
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
    if kind is not tuple:  # sort sets so that equal sets produce the same output
        inner.sort(key=json.dumps)
    return {kind.__name__: inner}


class _NotExact(ValueError):
    """A JSON object is not an exact form."""


def decode(read: Any) -> Any:
    """Decode an exact form. Raises `ValueError` if `encode` could not have produced it."""
    if isinstance(read, list):
        return [decode(item) for item in read]
    if not isinstance(read, dict):
        return read
    try:
        ((name, content),) = read.items()
        return _READ[name](content)
    except _NotExact:
        raise  # it names the inner value that is wrong
    except (LookupError, TypeError, ValueError, ArithmeticError) as error:
        raise _NotExact(
            f"not an exact form of a value: {json.dumps(read)[:200]}. "
            'Write a dict as {"map": {"a": 1}}, even inside another value'
        ) from error


def exactly(told: dict[str, Any]) -> dict[str, Any]:
    """Restore the exact values in an operation printed by `paxos-ray log --json`."""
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
"""The tag, encoder and decoder for each scalar type."""

_READ: dict[str, Callable[[Any], Any]] = {
    "tuple": lambda read: tuple(decode(read)),
    "set": lambda read: set(decode(read)),
    "frozenset": lambda read: frozenset(decode(read)),
    "map": lambda read: {key: decode(item) for key, item in read.items()},
    "dict": lambda read: dict(zip(*decode(read), strict=True)),
    "other": str,
    **{name: read for name, _, read in _ATOMS.values()},
}
