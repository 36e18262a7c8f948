"""The nodes of a queue, and the two values that mean "no value"."""

from __future__ import annotations

from enum import Enum
from typing import Final, Generic, TypeVar

T = TypeVar("T")


class Absent(Enum):
    """The results of `shift` and `peek` when there is no value. Both are false."""

    EMPTY = "nothing there yet"
    END = "nothing there, nor will there be"

    def __bool__(self) -> bool:
        return False


EMPTY: Final = Absent.EMPTY
END: Final = Absent.END


class Node(Generic[T]):
    """A value in a queue, with its number.

    `sequence` is the number modulo 2^bits of the queue. `shifted` says whether all tracked
    consumers have passed the node. It stays true, also after the number was used again.

    The last node of a queue is open: it has a number, and gets its value with the next push.
    """

    __slots__ = ("__weakref__", "_consumers", "_next", "sequence", "shifted", "value")

    value: T
    sequence: int
    shifted: bool
    _next: Node[T] | None  # None while the node is open
    _consumers: int  # how many consumers have this value as their next one

    def __init__(self, sequence: int) -> None:
        self.sequence = sequence
        self.shifted = False
        self._next = None
        self._consumers = 0

    def __repr__(self) -> str:
        return f"<Node {self.sequence}: {getattr(self, 'value', '…')!r}>"

    def __reduce__(self) -> tuple[object, ...]:
        # Pickling a node would pickle all later ones with it, one level of recursion each.
        raise TypeError("a node cannot be copied: copy its value, or the whole queue")
