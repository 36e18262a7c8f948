"""The replicated counter: an integer without bounds that starts at 0.

It checks its arguments by hand, which is faster than the tables of `Standard`.
"""

from __future__ import annotations

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, InvalidSnapshot, UnknownMethod
from paxos_ray.machines.level import Feature


class Counter:
    """Through the log, `increment(n)` returns the new value, and `compare_and_set(expected, new)`
    sets the value if it is `expected`, and returns whether it was. From feature level 5 on,
    `set(new)` sets it whatever it is, and returns the old value. The query `value()` returns the
    value."""

    __slots__ = ("_value",)

    def __init__(self) -> None:
        self._value = 0

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> int | bool:
        """See `Machine.apply`. Raises `UnknownMethod`, `InvalidArguments`."""
        if method == "increment":
            (n,) = _integers(method, arguments, 1)
            self._value += n
            return self._value
        if method == "compare_and_set":
            expected, new = _integers(method, arguments, 2)
            if self._value != expected:
                return False
            self._value = new
            return True
        if method == "set" and context.level >= Feature.COUNTER_SET:
            before, (self._value,) = self._value, _integers(method, arguments, 1)
            return before
        raise UnknownMethod(f"a counter has no method {method!r} that changes it")

    def query(self, method: str, arguments: tuple[Any, ...]) -> int:
        """See `Machine.query`. Raises `UnknownMethod`, `InvalidArguments`."""
        if method != "value":
            raise UnknownMethod(f"a counter has no method {method!r} that reads it")
        if arguments:
            raise InvalidArguments(f"value takes no arguments, {len(arguments)} were given")
        return self._value

    def snapshot(self) -> int:
        """The value."""
        return self._value

    def restore(self, snapshot: Any) -> None:
        """Take the value of `snapshot`. Raises `InvalidSnapshot`."""
        if type(snapshot) is not int:
            raise InvalidSnapshot(
                f"a counter's snapshot is an integer, not {type(snapshot).__name__}"
            )
        self._value = snapshot


def _integers(method: str, arguments: tuple[Any, ...], count: int) -> tuple[int, ...]:
    """The arguments, if they are `count` integers. Raises `InvalidArguments`."""
    if len(arguments) != count:
        plural = "s" if count > 1 else ""
        raise InvalidArguments(
            f"{method} takes {count} argument{plural}, {len(arguments)} were given"
        )
    for argument in arguments:
        if type(argument) is not int:  # not isinstance: a bool is not accepted
            expected = "an integer" if count == 1 else "integers"
            raise InvalidArguments(f"{method} takes {expected}, not {type(argument).__name__}")
    return arguments
