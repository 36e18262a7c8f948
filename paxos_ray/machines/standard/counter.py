"""The replicated counter: an unbounded integer that starts at 0.

It validates its arguments directly, which is faster than using the tables in `Standard`.
"""

from typing import Any

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, InvalidSnapshot, UnknownMethod
from paxos_ray.machines.level import Feature


class Counter:
    """The counter's state machine.

    These methods go through the log:

    - `increment(n)` returns the new value.
    - `compare_and_set(expected, new)` sets the value if it equals `expected`, and returns whether
      it did.
    - `set(new)` sets the value unconditionally and returns the old one. It requires feature level
      5.

    The `value()` query returns the value.
    """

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
        """Return the value."""
        return self._value

    def restore(self, snapshot: Any) -> None:
        """Restore the value from `snapshot`. Raises `InvalidSnapshot`."""
        if type(snapshot) is not int:
            raise InvalidSnapshot(
                f"a counter's snapshot is an integer, not {type(snapshot).__name__}"
            )
        self._value = snapshot


def _integers(method: str, arguments: tuple[Any, ...], count: int) -> tuple[int, ...]:
    """Return the arguments if they are exactly `count` integers, or raise `InvalidArguments`."""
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
