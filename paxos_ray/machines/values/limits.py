"""Measures plain values, and checks them and names against their limits.

`heft_of` determines which calls are rejected, so it gives the same result in every process and can
change only with a feature level.
"""

from collections.abc import Iterable
from decimal import Decimal
from itertools import chain
from math import inf
from typing import Any

from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature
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
VALUE_BYTES = 56
"""The approximate overhead per value in bytes, excluding its content."""

ANSWER_BYTES = 32 << 20
"""The maximum size of a write's result, which citizens store until the caller receives it.

This is not configurable, because it must be the same on all citizens.
"""

MAX_NAME_LENGTH = 1_000_000
"""The maximum length of a name that has no lower limit, in characters. Callers check it."""

_FIXED_SIZE = frozenset((int, bool, float, type(None)))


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


def heft_of(value: Any, most: float = inf) -> int:
    """Estimate the size of a plain value in bytes.

    Counting stops once the total exceeds `most`, in which case the result is some larger number.
    """
    kind = type(value)
    if kind in _FIXED_SIZE:
        return VALUE_BYTES
    if kind in _STRINGS:
        return VALUE_BYTES + len(value)
    heft = VALUE_BYTES
    if kind is dict:
        value = chain.from_iterable(value.items())
    elif kind not in _COLLECTIONS:
        return heft
    for part in value:
        kind = type(part)  # most parts are scalars, which are not worth a call
        if kind in _FIXED_SIZE:
            heft += VALUE_BYTES
        elif kind in _STRINGS:
            heft += VALUE_BYTES + len(part)
        else:
            heft += heft_of(part, most - heft)
        if heft > most:
            break
    return heft


def memory_of(value: Any) -> int:
    """Estimate the size of a plain value in bytes.

    Unlike `heft_of`, this counts the digits of large integers and decimals, until they exceed
    `MAX_BYTES`.
    """
    kind = type(value)
    if kind in _STRINGS:
        return VALUE_BYTES + len(value)
    if kind in _FIXED_SIZE and kind is not int:
        return VALUE_BYTES
    nested = kind is dict or kind in _COLLECTIONS  # `size_of` reports 0 bytes for a scalar
    size = size_of(value if nested else (value,), 2 * MAX_DEPTH)
    if size is None:  # several arguments together can exceed the limits for one value
        return VALUE_BYTES + MAX_BYTES + 1 if kind in (int, Decimal) else heft_of(value)
    parts, content_bytes, *_ = size
    return parts * VALUE_BYTES + content_bytes


def within_name_limit(subject: str, name: str) -> str:
    """Return a name that is about to be stored, or raise `TooLarge`."""
    if len(name) > MAX_NAME_LENGTH:
        raise TooLarge(
            f"{subject} has {len(name):,} characters, but the limit is {MAX_NAME_LENGTH:,}: use a "
            "hash of it"
        )
    return name


def check_answer(value: Any, level: int) -> None:
    """Raise `TooLarge` if `value` is too large to return from a write.

    The call is then rolled back. Every occurrence of a shared part counts, because sharing may
    differ between citizens.
    """
    if level >= Feature.BOUNDED_ANSWERS and heft_of(value, ANSWER_BYTES) > ANSWER_BYTES:
        # This text is replicated: it changes only with a feature level.
        raise TooLarge(
            f"the call was undone: its answer has more than {ANSWER_BYTES >> 20} MiB. Make the "
            "change first, then read the answer in parts, with queries"
        )
