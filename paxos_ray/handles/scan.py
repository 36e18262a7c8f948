"""Iterates over a collection, one page at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, TypeVar

T = TypeVar("T")

ReadPage = Callable[[Any], tuple[list[T], Any]]
"""Takes a cursor, None at first. Returns the entries, and the next cursor, None at the end."""


def scan_pages(read: ReadPage[T]) -> Iterator[T]:
    """The entries of all pages. A page is read when the one before it is used up."""
    entries, cursor = read(None)
    yield from entries
    while cursor is not None:
        entries, cursor = read(cursor)
        yield from entries
