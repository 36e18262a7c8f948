"""Limits the pages of a paged read by their bytes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, TypeVar

from paxos_ray.machines.values.sizes import heft_of

T = TypeVar("T")

PAGE_BYTES: Final = 1 << 20
"""The default size of a page. Measuring that much takes a citizen a few milliseconds at most."""

PAGE_ENTRIES: Final = 1_000
"""The largest number of a map's entries in a page. `Limits.answer_bytes` never refuses so few."""


def within_bytes(entries: Iterable[T], limit_bytes: int) -> Iterator[T]:
    """The first entries that have about `limit_bytes` bytes together; at least one, if there is
    any."""
    left_bytes = limit_bytes
    for index, entry in enumerate(entries):
        left_bytes -= heft_of(entry, left_bytes)
        if left_bytes < 0 and index:
            return
        yield entry
