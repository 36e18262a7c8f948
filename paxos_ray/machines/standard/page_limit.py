"""Limits the size in bytes of each page in a paginated read."""

from collections.abc import Iterable, Iterator
from typing import Final

from paxos_ray.machines.values.limits import heft_of

PAGE_BYTES: Final = 1 << 20
"""The default page size. A citizen measures this much data in a few milliseconds at most."""

PAGE_ENTRIES: Final = 1_000
"""The maximum number of map entries per page. `Limits.answer_bytes` never rejects this few."""


def within_bytes[T](entries: Iterable[T], limit_bytes: int) -> Iterator[T]:
    """Yield the leading entries that fit in about `limit_bytes`, always including the first."""
    left_bytes = limit_bytes
    for index, entry in enumerate(entries):
        left_bytes -= heft_of(entry, left_bytes)
        if left_bytes < 0 and index:
            return
        yield entry
