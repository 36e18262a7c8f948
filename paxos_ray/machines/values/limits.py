"""Checks that a value is plain and within the limits of depth, parts and bytes."""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from paxos_ray.machines.values.scalar_types import EXTENDED, is_normalized, write

MAX_DEPTH = 50
"""How deep a value may be nested, so that comparing it does not reach Python's recursion limit."""

MAX_PARTS = 1_000_000
"""How many parts a value may have. A part counts each time that it occurs: bodies share equal
parts, so a small body can describe a huge value, even an endless one."""

MAX_BYTES = 64 << 20
"""How many bytes the texts, bytes and large integers in a value may have, also counted each time. A
single text or bytes that is the whole value may have any size."""

_ATOMS = frozenset((bool, int, float, str, bytes, bytearray, type(None)))
_LONG = frozenset((str, bytes, bytearray))
_SEQUENCES = frozenset((list, tuple, set, frozenset))
_LISTED = frozenset((list, tuple))


Size = tuple[int, int, int, bool]
"""How many parts and bytes a value has, how deep it is nested, and whether it contains a date or
another of the `extended` types."""


def is_plain(value: Any, depth: int = MAX_DEPTH) -> bool:
    """Whether it is a plain value (see `Machine`) within the limits."""
    return type(value) in _ATOMS or size_of(value, depth) is not None


def size_of(value: Any, depth: int = MAX_DEPTH) -> Size | None:
    """The size of a plain value; None if it is not plain, nested deeper than `depth`, or too
    large."""
    if type(value) in _ATOMS:
        return 1, 0, 0, False  # a single text may have any size
    if type(value) in EXTENDED:
        return (1, 0, 0, True) if is_normalized(value) else None
    return _size(value, depth, {})


def all_plain(values: Iterable[Any]) -> bool:
    """Whether all are plain values within the limits."""
    return _ATOMS.issuperset(map(type, values)) or all(map(is_plain, values))


def _flat_size(value: Any) -> int | None:
    """The bytes of a list or tuple that has nothing nested in it, else None. Most nested
    collections are like that, with few parts, and not worth remembering."""
    size = 0
    for each in value:
        kind = type(each)
        if kind is str:
            size += len(each)
        elif kind is int:
            size += each.bit_length() >> 3
        elif kind in _LONG:
            size += len(each)
        elif kind not in _ATOMS:
            return None
    return size


def _size(value: Any, depth: int, known: dict[int, Size]) -> Size | None:
    """The size of a nested value; None if it is not plain, nested deeper than `depth`, or too
    large.

    `known` has the sizes of all parts so far by their ids, so that shared parts are measured once.
    """
    kind = type(value)
    each: Any
    inner: Iterable[Any]
    if kind in _SEQUENCES:
        inner = value
    elif kind is dict:
        inner = (each for item in value.items() for each in item)
    else:
        return None
    if depth <= 0:
        return None
    parts, size, deepest, extended = 1, 0, 0, False
    for each in inner:
        kind = type(each)
        if kind in _LONG:
            parts += 1
            size += len(each)
        elif kind is int:
            parts += 1
            size += each.bit_length() >> 3
        elif kind in _ATOMS:
            parts += 1
        elif kind in EXTENDED:
            if not is_normalized(each):
                return None
            parts += 1
            extended = True
            if kind is Decimal:
                size += len(write(each)[1])
        elif depth > 1 and kind in _LISTED and (flat := _flat_size(each)) is not None:
            parts += 1 + len(each)
            size += flat
            deepest = deepest or 1
        else:
            found = known.get(id(each)) or _size(each, depth - 1, known)
            if found is None or found[2] >= depth:
                return None
            parts += found[0]
            size += found[1]
            if found[2] > deepest:
                deepest = found[2]
            extended = extended or found[3]
        if parts > MAX_PARTS or size > MAX_BYTES:
            return None
    known[id(value)] = unfolded = (parts, size, deepest + 1, extended)
    return unfolded
