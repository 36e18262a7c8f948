"""Checks and converts arguments that are numbers, texts and flags, numpy's types included.

Every function that users call converts its arguments here before it checks, stores or sends them.
So a caller may write `counter.increment(array.sum())`, while citizens, which may run without numpy,
only see Python's own types. This module does not import numpy.

* `native(value)` converts, and never raises. Where plain integers are the rule, test first:
  `n = n if type(n) is int else native(n)` costs them nothing.
* `integer`, `number`, `seconds`, `milliseconds`, `text` and `flag` convert the argument called
  `name`, and raise `InvalidArgument` if it has another type.
* `MethodSpec.accept` converts and copies all arguments of a standard object's method, with
  everything nested in them. It treats those whose names end in `_ms` as durations.
"""

from __future__ import annotations

from datetime import timedelta
from math import ceil, isfinite
from typing import Any, TypeAlias

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.procession.native import native

__all__ = [
    "Duration",
    "flag",
    "in_milliseconds",
    "integer",
    "milliseconds",
    "native",
    "number",
    "seconds",
    "text",
]

Duration: TypeAlias = float | timedelta
"""A `timedelta`, or a number in the unit that ends the argument's name: `_s` or `_ms`."""

_MILLISECOND = timedelta(milliseconds=1)


def integer(name: str, value: Any, least: int | None = None) -> int:
    """The argument called `name` as an `int`. Raises `InvalidArgument` if it is not an integer (a
    bool is not), or below `least`."""
    result = native(value)
    if type(result) is not int or (least is not None and result < least):
        bound = "" if least is None else f" of at least {least}"
        raise InvalidArgument(f"{name} must be a whole number{bound}, not {value!r}")
    return result


def number(name: str, value: Any) -> float:
    """The argument called `name` as an `int` or a `float`. Raises `InvalidArgument` if it is
    neither (a bool is not), or if it is `nan`."""
    result = native(value)
    if type(result) not in (int, float) or result != result:
        raise InvalidArgument(f"{name} must be a number, not {value!r}")
    return result  # type: ignore[no-any-return]


def seconds(name: str, value: Any) -> float:
    """The argument called `name` as a number of seconds of at least 0, possibly infinite. Raises
    `InvalidArgument`."""
    result = value.total_seconds() if isinstance(value, timedelta) else native(value)
    if type(result) not in (int, float) or not result >= 0:
        raise InvalidArgument(
            f"{name} must be a number of seconds or a timedelta, not below 0, not {value!r}"
        )
    return result


def milliseconds(name: str, value: Any, least: int = 0) -> int:
    """The argument called `name` as whole milliseconds, rounded up. Raises `InvalidArgument` if it
    is not a duration, or below `least`."""
    result = in_milliseconds(value)
    if result is None or result < least:
        raise InvalidArgument(
            f"{name} must be a finite number of milliseconds or a timedelta, at least {least} ms, "
            f"not {value!r}"
        )
    return result


def in_milliseconds(value: Any) -> int | None:
    """A `timedelta` or a number of milliseconds as an `int`; None if it is neither, negative or not
    finite. It is rounded up, so that no lease or delay is shorter than was asked for."""
    if isinstance(value, timedelta):
        return -(-value // _MILLISECOND) if value >= timedelta() else None
    result = native(value)
    if type(result) is int or (type(result) is float and isfinite(result)):
        return ceil(result) if result >= 0 else None
    return None


def text(name: str, value: Any) -> str:
    """The argument called `name` as a `str` that is not empty. Raises `InvalidArgument`."""
    result = native(value)
    if type(result) is not str or not result:
        raise InvalidArgument(f"{name} must be a text that is not empty, not {value!r}")
    return result


def flag(name: str, value: Any) -> bool:
    """The argument called `name` as a `bool`. Raises `InvalidArgument` for all else, also for 1."""
    result = native(value)
    if type(result) is not bool:
        raise InvalidArgument(f"{name} must be True or False, not {value!r}")
    return result
