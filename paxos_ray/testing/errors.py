"""Errors with which the test of a replicated class fails."""

from __future__ import annotations

from typing import Any

from paxos_ray.core.errors import PaxosError
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.values.reprs import safe_repr

_MAX_ARGUMENT_TEXT = 100


class UnheardError(UserWarning):
    """A method that a timer or the island itself has called has raised an exception. On a real
    island, it is only in the logs of the citizens."""


class Diverged(PaxosError, AssertionError):
    """The two copies of an object differ after the same calls, so its replicas would differ, too.

    `object` is the class's name, `call` the number of the call (0 is the deployment), and `method`
    the called method, with `args` and `kwargs`. `what` says whether the result, the state or
    something else differs. `path` locates the difference, for example `.items['a'].left`; `first`
    and `second` are the two values as text.
    """

    def __init__(
        self,
        object: str,
        call: int,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        what: str,
        path: str = "",
        first: str = "",
        second: str = "",
    ) -> None:
        super().__init__(object, call, method, args, kwargs, what, path, first, second)
        self.object, self.call, self.method = object, call, method
        self.args_of_call, self.kwargs_of_call = args, kwargs
        self.what, self.path, self.first, self.second = what, path, first, second

    def __str__(self) -> str:
        arguments = [safe_repr(value, _MAX_ARGUMENT_TEXT) for value in self.args_of_call]
        arguments += [
            f"{name}={safe_repr(value, _MAX_ARGUMENT_TEXT)}"
            for name, value in self.kwargs_of_call.items()
        ]
        where = f" at {self.path}" if self.path else ""
        summary = (
            f"call {self.call}, {self.object}.{self.method}({', '.join(arguments)}): {self.what}"
        )
        if not self.first and not self.second:
            return summary + where
        return f"{summary}{where}\n  one copy:  {self.first}\n  the other: {self.second}"


class NotCheckedFirst(MachineError, AssertionError):
    """A method of a class that is marked with `checks_first` has changed the object and then
    raised."""


class CopyLost(PaxosError, RuntimeError):
    """The process of a copy has ended, or has not answered in time."""
