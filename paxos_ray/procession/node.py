"""Queue nodes and the two sentinels that mean "no value"."""

from enum import Enum
from typing import Final


class Absent(Enum):
    """What `shift` and `peek` return when there is no value. Both members are falsy."""

    EMPTY = "nothing there yet"
    END = "nothing there, nor will there be"

    def __bool__(self) -> bool:
        return False


EMPTY: Final = Absent.EMPTY
END: Final = Absent.END


class Node[T]:
    """A value in a queue, with its sequence number.

    A queue's last node is *open*: it has a number and receives its value on the next push.

    Attributes:
        value: The pushed value.
        sequence: The node's number, modulo the queue's 2^bits.
        shifted: Whether all tracked consumers have passed the node. Remains true even after the
            number is reused.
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
