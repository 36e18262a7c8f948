"""Incrementally estimates the memory used by many plain values.

Unlike the sizes in `values.limits`, these estimates never affect how an entry is applied, so they
may change between releases. Values of the same type are weighed together, which keeps the loops
inside the interpreter's built-ins.
"""

from collections.abc import Generator, Iterable, Sequence
from itertools import chain, islice
from typing import Any, Final

Weighing = Generator[None, None, int]
"""A generator that works in short steps and returns a number of bytes."""

_VALUES_PER_STEP: Final = 2_048
_MAX_COLUMNS: Final = 8


def weighing(values: Iterable[Any]) -> Weighing:
    """Estimate the size of the values plus a pointer to each. Shared parts count each time."""
    total, rest = 0, iter(values)
    while batch := list(islice(rest, _VALUES_PER_STEP)):
        kinds = set(map(type, batch))  # their order does not change the sum
        for kind in kinds:
            alike = batch if len(kinds) == 1 else [each for each in batch if type(each) is kind]
            total += 8 * len(alike) + (yield from _weighing_alike(kind, alike))
        yield
    return total


def _weighing_alike(kind: type, values: Sequence[Any]) -> Weighing:
    if kind is bool or values[0] is None:
        return 0
    if kind is dict:
        keys = yield from weighing(chain.from_iterable(values))
        parts = yield from weighing(chain.from_iterable(map(dict.values, values)))
        return sum(map(dict.__sizeof__, values)) + keys + parts
    if not issubclass(kind, tuple | list | set | frozenset):
        return sum(map(kind.__sizeof__, values))
    total = 48 * len(values)
    if len(values[0]) > _MAX_COLUMNS or len(set(map(len, values))) > 1:
        return total + (yield from weighing(chain.from_iterable(values)))
    for column in zip(*values, strict=True):  # a column usually has a single type
        total += yield from weighing(column)
    return total
