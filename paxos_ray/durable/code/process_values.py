"""Values that each process must have of its own: random generators, and `os.environ`.

With copies, all hosts would draw the same numbers, and see the variables of the program that has
deployed them. The values of these would also be in the log.
"""

from __future__ import annotations

import os
import random
import sys
from collections.abc import Sequence
from pkgutil import resolve_name
from typing import Any, Final

_WORDS: Final = 624
"""The size of the state of a `random.Random`, and of the seed that it takes from the system."""

_NUMPY_SEED_BITS: Final = 96
"""A longer seed is taken to be numpy's own, which has 128 random bits."""


def is_generator(value: Any) -> bool:
    """Whether this is a random generator of Python or of numpy."""
    numpy = sys.modules.get("numpy.random")
    kinds = (numpy.Generator, numpy.RandomState, numpy.BitGenerator) if numpy else ()
    return issubclass(type(value), (random.Random, *kinds))


def reduce_singleton(value: Any) -> tuple[Any, ...] | None:
    """The reduction of a value of which each process has one; None for other values."""
    if type(value) is type(os.environ):
        names = ["os:environ", "os:environb"]
    elif isinstance(value, random.Random):
        names = ["random:random.__self__"]
    elif is_generator(value):
        names = ["numpy.random:rand.__self__"]
    else:
        return None
    for name in names:
        if value is resolve_name(name):
            return resolve_name, (name,)
    return None


def reduce_fresh(value: Any) -> tuple[Any, ...] | None:
    """The reduction of a value in deployed code that is fresh wherever it is loaded. None for other
    values, and for generators that may have a seed of the user."""
    if reduced := reduce_singleton(value):
        return reduced
    if not is_generator(value):
        return None
    kind = type(value)
    if kind is random.SystemRandom:
        return kind, ()
    if kind is random.Random:
        _, state, _ = value.getstate()
        return (kind, ()) if _is_unseeded(state) else None
    if isinstance(value, random.Random):
        return None
    # It is numpy's: either a bit generator, or a wrapper whose bit generator is reduced in turn.
    bits = getattr(value, "_bit_generator", value)
    seed_sequence = getattr(bits, "seed_seq", None)
    entropy = getattr(seed_sequence, "entropy", None)
    if type(entropy) is not int or entropy.bit_length() <= _NUMPY_SEED_BITS:
        return None
    arguments = () if bits is value else (bits,)
    return kind, arguments


def _is_unseeded(state: Sequence[int]) -> bool:
    """Whether a Mersenne Twister is unused, and has its seed from the system.

    `Random` does not record that. But the two passes that mix a seed into the state can be undone:
    a user's seed is short and repeats, while the words from the system all differ."""
    if state[0] != 1 << 31:  # seeding sets this word, and the first draw replaces it
        return False

    def spread(word: int, factor: int) -> int:
        return (word ^ word >> 30) * factor

    # The constants are those of CPython's `init_by_array`. It begins with a fixed state.
    initial = [19650218]
    for i in range(1, _WORDS):
        initial.append((spread(initial[-1], 1812433253) + i) % 2**32)
    # Undo the second pass, and then the first, which has added the words of the seed.
    mixed = {
        i: ((state[i] + i) ^ spread(state[i - 1], 1566083941)) % 2**32 for i in range(3, _WORDS)
    }
    seed = {
        (mixed[i] - (initial[i] ^ spread(mixed[i - 1], 1664525))) % 2**32 for i in range(4, _WORDS)
    }
    return len(seed) > _WORDS - 16
