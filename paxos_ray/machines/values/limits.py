"""Checks that a value is plain and within the depth, part and byte limits."""

from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from paxos_ray.machines.values.scalar_types import EXTENDED, is_normalized, write

MAX_DEPTH = 50
"""The maximum nesting depth, which keeps comparisons below Python's recursion limit."""

MAX_PARTS = 1_000_000
"""The maximum number of parts in a value, counting every occurrence.

Bodies share equal parts, so a small body can describe a huge or even infinite value.
"""

MAX_BYTES = 64 << 20
"""The maximum total size of the strings, bytes and large integers in a value.

Every occurrence counts. Citizens accept a lone string or number of any size, because old logs and
states contain them. Clients refuse to store one (see `client.encodable`).
"""

_ATOMS = frozenset((bool, int, float, str, bytes, bytearray, type(None)))
_STRINGS = frozenset((str, bytes, bytearray))
_COLLECTIONS = frozenset((list, tuple, set, frozenset))
_SEQUENCES = frozenset((list, tuple))


Size = tuple[int, int, int, bool]
"""A value's parts, bytes and depth, and whether it has extended types (see `scalar_types`)."""


def is_plain(value: Any, depth: int = MAX_DEPTH) -> bool:
    """Return whether `value` is a plain value (see `Machine`) within the limits."""
    return type(value) in _ATOMS or size_of(value, depth) is not None


def size_of(value: Any, depth: int = MAX_DEPTH) -> Size | None:
    """Return a value's size, or None if it is not plain, exceeds `depth` or is too large."""
    if type(value) in _ATOMS:
        return 1, 0, 0, False  # see `MAX_BYTES`
    if type(value) in EXTENDED:
        return (1, 0, 0, True) if is_normalized(value) else None
    return _size(value, depth, {})


def all_plain(values: Iterable[Any]) -> bool:
    """Return whether all values are plain and within the limits."""
    return _ATOMS.issuperset(map(type, values)) or all(map(is_plain, values))


def _flat_size(value: Any) -> int | None:
    """Return the byte size of a flat list or tuple, or None if it is not flat.

    Most inner collections are flat and small, so they are not worth memoizing.
    """
    size = 0
    for part in value:
        kind = type(part)
        if kind is str:
            size += len(part)
        elif kind is int:
            size += part.bit_length() >> 3
        elif kind in _STRINGS:
            size += len(part)
        elif kind not in _ATOMS:
            return None
    return size


def _size(value: Any, depth: int, sizes_by_id: dict[int, Size]) -> Size | None:
    """Measure a nested value. Returns None if it is not plain, exceeds `depth` or is too large.

    `sizes_by_id` memoizes sizes by object ID, so shared parts are measured only once.
    """
    kind = type(value)
    part: Any
    children: Iterable[Any]
    if kind in _COLLECTIONS:
        children = value
    elif kind is dict:
        children = (part for item in value.items() for part in item)
    else:
        return None
    if depth <= 0:
        return None
    parts, size, deepest, extended = 1, 0, 0, False
    for part in children:
        kind = type(part)
        if kind in _STRINGS:
            parts += 1
            size += len(part)
        elif kind is int:
            parts += 1
            size += part.bit_length() >> 3
        elif kind in _ATOMS:
            parts += 1
        elif kind in EXTENDED:
            if not is_normalized(part):
                return None
            parts += 1
            extended = True
            if kind is Decimal:
                size += len(write(part)[1])
        elif depth > 1 and kind in _SEQUENCES and (flat_bytes := _flat_size(part)) is not None:
            parts += 1 + len(part)
            size += flat_bytes
            deepest = deepest or 1
        else:
            part_size = sizes_by_id.get(id(part)) or _size(part, depth - 1, sizes_by_id)
            if part_size is None or part_size[2] >= depth:
                return None
            parts += part_size[0]
            size += part_size[1]
            if part_size[2] > deepest:
                deepest = part_size[2]
            extended = extended or part_size[3]
        if parts > MAX_PARTS or size > MAX_BYTES:
            return None
    sizes_by_id[id(value)] = total = (parts, size, deepest + 1, extended)
    return total
