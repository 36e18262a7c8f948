"""Errors that fail a replicated class's test."""

from typing import Any

from paxos_ray.core.errors import PaxosError
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.values.reprs import safe_repr

_MAX_ARGUMENT_TEXT = 100


class UnheardError(UserWarning):
    """A method called by a timer or by the island itself raised an exception.

    On a real island, the exception appears only in the citizens' logs.
    """


class Diverged(PaxosError, AssertionError):
    """An object's two copies differ after the same calls, so its replicas would too.

    Attributes:
        object: The class name.
        call: The call number. Call 0 is the deployment.
        method: The method that was called.
        args_of_call: The call's positional arguments.
        kwargs_of_call: The call's keyword arguments.
        what: Whether the result, the state or something else differs.
        path: Where the difference is, for example `.items['a'].left`.
        first: One copy's value, as text.
        second: The other copy's value, as text.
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
    """A method of a `checks_first` class modified the object and then raised."""


class CopyLost(PaxosError, RuntimeError):
    """A copy's process exited or did not respond in time."""
