"""The response of an object under test, whose calls are answered at once."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Generic, TypeVar

from paxos_ray.machines.values.checks import Duration

T = TypeVar("T")


class Answer(Generic[T]):
    """Has the methods of `paxos_ray.Response` that callers use: `result()`, `done()` and
    `await`."""

    __slots__ = ("_result",)

    def __init__(self, result: Callable[[], Any]) -> None:
        self._result = result

    def done(self) -> bool:
        """Whether the answer is there, which is always true."""
        return True

    def result(self, timeout_s: Duration | None = None) -> T:
        """The result of the call, or its error."""
        value: T = self._result()
        return value

    def __await__(self) -> Generator[Any, None, T]:
        yield from ()  # makes this a generator, which `await` needs
        return self.result()
