"""The limit for the size of the store's answers."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

LOAD_BYTES: Final = 1 << 20
"""An answer ends after about this size."""

ROW_BYTES: Final = 100  # counted for each row of an answer, besides its content

T = TypeVar("T")


def take(values: Iterable[T], size_of: Callable[[T], int], left: int) -> tuple[list[T], bool, int]:
    """The first values, until their sizes reach `left`; whether these are all; and their size."""
    found: list[T] = []
    total = 0
    for value in values:
        if total >= left:
            return found, False, total
        found.append(value)
        total += size_of(value) + ROW_BYTES
    return found, True, total
