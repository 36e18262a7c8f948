"""The base class for queue consumers, with iterator and context manager support."""

from abc import ABC, abstractmethod
from typing import Self

from paxos_ray.procession.node import Absent


class Consumer[T](ABC):
    """A consumer that shifts each available value when iterated.

    When used as a context manager, the consumer is destroyed on exit.
    """

    __slots__ = ()

    @abstractmethod
    def shift(self) -> T | Absent:
        """Consume and return the next value, or return `EMPTY` or `END` if there is none."""

    @abstractmethod
    def destroy(self) -> None:
        """Stop holding values. Calling it again does nothing."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        value = self.shift()
        if isinstance(value, Absent):
            raise StopIteration
        return value

    def __aiter__(self) -> Self:
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()
