"""Confirms replies that the low-water mark cannot reach, because an earlier call waits for long."""

from __future__ import annotations

import struct
from bisect import bisect_left
from typing import Final, NamedTuple, Self

RECEIPT_NUMBER: Final = 1 << 62
"""The store keeps a caller's latest receipt for a slot as the reply with this number."""


class Receipt(NamedTuple):
    """A caller has the replies to all its calls of a slot up to the number `last`, except for the
    `unanswered` ones, which are sorted."""

    last: int = 0
    unanswered: tuple[int, ...] = ()

    @property
    def size(self) -> int:
        """The number of replies that the receipt covers. A later receipt covers no fewer."""
        return self.last - len(self.unanswered)

    def next_open(self, number: int) -> int:
        """The first number from `number` on that the receipt does not cover."""
        index = bisect_left(self.unanswered, number)
        if index < len(self.unanswered):
            return self.unanswered[index]
        return max(number, self.last + 1)

    def covers(self, number: int) -> bool:
        """Whether the caller has the reply to the call with this number."""
        return self.next_open(number) != number

    def pack(self) -> bytes:
        """The receipt as it is sent and stored."""
        return struct.pack(f">{1 + len(self.unanswered)}Q", self.last, *self.unanswered)

    @classmethod
    def unpack(cls, packed: bytes) -> Self:
        """The inverse of `pack`. It takes any bytes, since a commit must not fail halfway."""
        numbers = struct.unpack_from(f">{len(packed) // 8}Q", packed)
        return cls(numbers[0], numbers[1:]) if numbers else cls()


NO_RECEIPT: Final = Receipt()
