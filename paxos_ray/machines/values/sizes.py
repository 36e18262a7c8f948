"""Estimates the memory of plain values, and limits the size of answers.

`heft_of` decides which calls are refused, so it is the same in every process, and changes only with
a feature level.
"""

from __future__ import annotations

from itertools import chain
from math import inf
from typing import Any

from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.limits import MAX_DEPTH, size_of

VALUE_BYTES = 56
"""The approximate bytes of a value, without its content."""

ANSWER_BYTES = 32 << 20
"""The largest answer of a call that changes the state: every citizen stores it until the caller has
it. It must be the same on all citizens, so it is not a setting."""

_FIXED_SIZE = frozenset((int, bool, float, type(None)))
_STRINGS = frozenset((str, bytes, bytearray))
_COLLECTIONS = frozenset((tuple, list, set, frozenset))


def heft_of(value: Any, most: float = inf) -> int:
    """The approximate bytes of a plain value. Counting stops above `most`, and the result is then
    some number above it."""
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
    """The approximate bytes of a plain value, for limits within one process. Unlike `heft_of`, it
    counts the digits of large integers and decimals."""
    kind = type(value)
    if kind in _STRINGS:
        return VALUE_BYTES + len(value)
    if kind in _FIXED_SIZE and kind is not int:
        return VALUE_BYTES
    nested = kind is dict or kind in _COLLECTIONS  # `size_of` counts no bytes in a single value
    size = size_of(value if nested else (value,), 2 * MAX_DEPTH)
    if size is None:  # beyond the limits of one value, as several arguments together can be
        return heft_of(value)
    parts, content_bytes, *_ = size
    return parts * VALUE_BYTES + content_bytes


def check_answer(value: Any, level: int) -> None:
    """Raise `TooLarge` if `value` is too large an answer for a call that changes the state; the
    call is then undone. Shared parts count each time they occur, as citizens may differ in which
    parts are shared."""
    if level >= Feature.BOUNDED_ANSWERS and heft_of(value, ANSWER_BYTES) > ANSWER_BYTES:
        # This text is replicated: it changes only with a feature level.
        raise TooLarge(
            f"the call was undone: its answer has more than {ANSWER_BYTES >> 20} MiB. Make the "
            "change first, then read the answer in parts, with queries"
        )
