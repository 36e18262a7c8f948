"""Iterates over a collection, one page at a time."""

from collections.abc import Callable, Iterator
from typing import Any

type ReadPage[T] = Callable[[Any], tuple[list[T], Any]]
"""Takes a cursor (initially None) and returns the entries and the next cursor (finally None)."""


def scan_pages[T](read: ReadPage[T]) -> Iterator[T]:
    """Yield the entries of all pages, reading each page when the previous one is exhausted."""
    entries, cursor = read(None)
    yield from entries
    while cursor is not None:
        entries, cursor = read(cursor)
        yield from entries
