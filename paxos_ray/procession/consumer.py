"""The base class of a queue's consumers: iteration, and use as a context manager."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Generic, Self, TypeVar

from paxos_ray.procession.node import Absent

T = TypeVar("T")


class Consumer(ABC, Generic[T]):
    """Iterates over the values that are in the queue, shifting each; `with` destroys it at the
    end."""

    __slots__ = ()

    @abstractmethod
    def shift(self) -> T | Absent:
        """Remove and return the next value for this consumer; `EMPTY` or `END` if there is none."""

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
