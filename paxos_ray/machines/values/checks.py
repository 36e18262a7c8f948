"""Validates and converts numeric, string and boolean arguments, including numpy types.

Every user-facing function converts its arguments here before validating, storing or sending them. A
caller can therefore write `counter.increment(array.sum())`, while citizens, which may not have
numpy, see only built-in types. This module does not import numpy.

* `native(value)` converts a value and never raises. Where plain integers are the common case, check
  first: `n = n if type(n) is int else native(n)` adds no overhead for them.
* `integer`, `number`, `seconds`, `milliseconds`, `text` and `flag` convert the argument called
  `name`, and raise `InvalidArgument` if it has the wrong type.
* `MethodSpec.accept` recursively converts and copies all arguments of a standard object's method.
  It treats arguments whose names end in `_ms` as durations.
"""

from datetime import timedelta
from math import ceil, isfinite
from typing import Any

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.procession.native import native as native

Duration = float | timedelta
"""A `timedelta`, or a number in the unit given by the argument's suffix (`_s` or `_ms`)."""

_MILLISECOND = timedelta(milliseconds=1)


def integer(name: str, value: Any, least: int | None = None) -> int:
    """Convert the argument `name` to an `int`.

    Raises `InvalidArgument` if it is a bool, is not an integer, or is below `least`.
    """
    result = native(value)
    if type(result) is not int or (least is not None and result < least):
        bound = "" if least is None else f" of at least {least}"
        raise InvalidArgument(f"{name} must be a whole number{bound}, not {value!r}")
    return result


def number(name: str, value: Any) -> float:
    """Convert the argument `name` to an `int` or a `float`.

    Raises `InvalidArgument` for any other type, including bool, and for `nan`.
    """
    result = native(value)
    if type(result) not in (int, float) or result != result:
        raise InvalidArgument(f"{name} must be a number, not {value!r}")
    return result  # type: ignore[no-any-return]


def seconds(name: str, value: Any) -> float:
    """Convert the argument `name` to a non-negative, possibly infinite, number of seconds.

    Raises `InvalidArgument` if that is not possible.
    """
    result = value.total_seconds() if isinstance(value, timedelta) else native(value)
    if type(result) not in (int, float) or not result >= 0:
        raise InvalidArgument(
            f"{name} must be a number of seconds or a timedelta, not below 0, not {value!r}"
        )
    return result


def milliseconds(name: str, value: Any, least: int = 0) -> int:
    """Convert the argument `name` to whole milliseconds, rounding up.

    Raises `InvalidArgument` if it is not a duration or is below `least`.
    """
    result = in_milliseconds(value)
    if result is None or result < least:
        raise InvalidArgument(
            f"{name} must be a finite number of milliseconds or a timedelta, at least {least} ms, "
            f"not {value!r}"
        )
    return result


def in_milliseconds(value: Any) -> int | None:
    """Convert a `timedelta` or a number of milliseconds to an `int`.

    Rounds up, so that a lease or delay is never shorter than requested. Returns None for other
    types and for negative or non-finite values.
    """
    if isinstance(value, timedelta):
        return -(-value // _MILLISECOND) if value >= timedelta() else None
    result = native(value)
    if type(result) is int or (type(result) is float and isfinite(result)):
        return ceil(result) if result >= 0 else None
    return None


def text(name: str, value: Any) -> str:
    """Convert the argument `name` to a non-empty `str`, or raise `InvalidArgument`."""
    result = native(value)
    if type(result) is not str or not result:
        raise InvalidArgument(f"{name} must be a text that is not empty, not {value!r}")
    return result


def flag(name: str, value: Any) -> bool:
    """Convert the argument `name` to a `bool`. Other values, even 1, raise `InvalidArgument`."""
    result = native(value)
    if type(result) is not bool:
        raise InvalidArgument(f"{name} must be True or False, not {value!r}")
    return result
