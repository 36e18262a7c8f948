"""Estimates the memory use of plain values and limits the size of names and results.

`heft_of` determines which calls are rejected, so it gives the same result in every process and can
change only with a feature level.
"""

from decimal import Decimal
from itertools import chain
from math import inf
from typing import Any

from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, size_of

VALUE_BYTES = 56
"""The approximate overhead per value in bytes, excluding its content."""

ANSWER_BYTES = 32 << 20
"""The maximum size of a write's result, which citizens store until the caller receives it.

This is not configurable, because it must be the same on all citizens.
"""

MAX_NAME_LENGTH = 1_000_000
"""The maximum length of a name that has no lower limit, in characters. Callers check it."""

_FIXED_SIZE = frozenset((int, bool, float, type(None)))
_STRINGS = frozenset((str, bytes, bytearray))
_COLLECTIONS = frozenset((tuple, list, set, frozenset))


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
    """Estimate the size of a plain value in bytes, for process-local limits.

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
