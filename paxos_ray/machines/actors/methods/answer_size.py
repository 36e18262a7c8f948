"""Limits the size of the store's responses."""

from collections.abc import Callable, Iterable
from typing import Final

LOAD_BYTES: Final = 1 << 20
"""The approximate maximum size of a response."""

ROW_BYTES: Final = 100  # per-row overhead in a response


def take[T](
    values: Iterable[T], size_of: Callable[[T], int], left: int
) -> tuple[list[T], bool, int]:
    """Take values until their total size reaches `left`.

    Returns the values taken, whether the input was exhausted, and their total size.
    """
    found: list[T] = []
    total = 0
    for value in values:
        if total >= left:
            return found, False, total
        found.append(value)
        total += size_of(value) + ROW_BYTES
    return found, True, total
