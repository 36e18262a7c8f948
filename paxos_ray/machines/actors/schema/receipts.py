"""Acknowledges replies when a slow earlier call holds back the low-water mark."""

import struct
from bisect import bisect_left
from typing import Final, NamedTuple, Self

RECEIPT_NUMBER: Final = 1 << 62
"""The store keeps a caller's latest receipt for a slot as the reply with this number."""


class Receipt(NamedTuple):
    """Acknowledges a caller's replies in a slot, up to call number `last`.

    `unanswered` is a sorted tuple of the call numbers that it does not cover.
    """

    last: int = 0
    unanswered: tuple[int, ...] = ()

    @property
    def size(self) -> int:
        """The number of replies that the receipt covers. A later receipt never covers fewer."""
        return self.last - len(self.unanswered)

    def next_open(self, number: int) -> int:
        """Return the first number at or above `number` that the receipt does not cover."""
        index = bisect_left(self.unanswered, number)
        if index < len(self.unanswered):
            return self.unanswered[index]
        return max(number, self.last + 1)

    def covers(self, number: int) -> bool:
        """Return whether the caller has received the reply to a call."""
        return self.next_open(number) != number

    def pack(self) -> bytes:
        """Serialize the receipt for sending and storage."""
        return struct.pack(f">{1 + len(self.unanswered)}Q", self.last, *self.unanswered)

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """Reverse `pack`, accepting any bytes because a commit must not fail halfway."""
        numbers = struct.unpack_from(f">{len(packed) // 8}Q", packed)
        return cls(numbers[0], numbers[1:]) if numbers else cls()


NO_RECEIPT: Final = Receipt()
