"""Key sets represented as ranges."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from paxos_ray.machines.actors.schema.item_rows import KeyRange


class Ranges:
    """A sorted set of key ranges. Overlapping or adjacent ranges are merged."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        self._bounds: list[str] = []  # starts at even indices, ends at odd ones

    def __len__(self) -> int:
        return len(self._bounds) // 2

    def __iter__(self) -> Iterator[KeyRange]:
        return zip(self._bounds[::2], self._bounds[1::2], strict=True)

    def __contains__(self, key: str) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def add(self, start: str, end: str) -> None:
        """Add the half-open range from `start` to `end`."""
        if start >= end:
            return
        low = bisect_left(self._bounds, start)
        high = bisect_right(self._bounds, end)
        # An odd index means the new bound is in or next to a range, so keep that range's bound.
        new_bounds = []
        if low % 2 == 0:
            new_bounds.append(start)
        if high % 2 == 0:
            new_bounds.append(end)
        self._bounds[low:high] = new_bounds

    def end_from(self, start: str) -> str:
        """Return how far the ranges extend upward from `start` without a gap."""
        index = bisect_right(self._bounds, start)
        return self._bounds[index] if index % 2 else start

    def start_below(self, end: str) -> str:
        """Return how far the ranges extend downward from `end` without a gap."""
        index = bisect_left(self._bounds, end)
        return self._bounds[index - 1] if index % 2 else end
