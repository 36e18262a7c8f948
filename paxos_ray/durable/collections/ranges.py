"""Sets of keys that consist of ranges."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from paxos_ray.machines.actors.schema.item_rows import KeyRange


class Ranges:
    """Ranges of keys, in order. Those that overlap or touch are joined."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[str] = []  # starts have even indices, and ends odd ones

    def __len__(self) -> int:
        return len(self._bounds) // 2

    def __iter__(self) -> Iterator[KeyRange]:
        return zip(self._bounds[::2], self._bounds[1::2], strict=True)

    def __contains__(self, key: str) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def add(self, start: str, end: str) -> None:
        """Add the keys from `start` on and below `end`."""
        if start >= end:
            return
        low = bisect_left(self._bounds, start)
        high = bisect_right(self._bounds, end)
        # At an odd index, the new bound lies in a range or touches it, so that range's bound stays.
        new_bounds = []
        if low % 2 == 0:
            new_bounds.append(start)
        if high % 2 == 0:
            new_bounds.append(end)
        self._bounds[low:high] = new_bounds

    def end_from(self, start: str) -> str:
        """How far the ranges reach from `start` on without a gap."""
        index = bisect_right(self._bounds, start)
        return self._bounds[index] if index % 2 else start

    def start_below(self, end: str) -> str:
        """How far the ranges reach down from `end` without a gap."""
        index = bisect_left(self._bounds, end)
        return self._bounds[index - 1] if index % 2 else end
