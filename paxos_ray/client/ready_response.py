"""The response type for an object under test, whose calls complete immediately."""

from collections.abc import Callable, Generator
from typing import Any

from paxos_ray.machines.values.checks import Duration


class Answer[T]:
    """A stand-in for `paxos_ray.Response` that supports `result()`, `done()` and `await`."""

    __slots__ = ("_result",)

    def __init__(self, result: Callable[[], Any]) -> None:
        self._result = result

    def done(self) -> bool:
        """Return True, since the result is always available."""
        return True

    def result(self, timeout_s: Duration | None = None) -> T:
        """Return the call's result or raise its error."""
        value: T = self._result()
        return value

    def __await__(self) -> Generator[Any, None, T]:
        yield from ()  # makes this a generator, which `await` needs
        return self.result()
