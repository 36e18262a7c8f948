"""Values that must not be copied between processes: random generators and `os.environ`.

With copies, every host would generate the same numbers and see the deploying program's environment
variables. The variables' values would also end up in the log.
"""

import os
import random
import sys
from collections.abc import Sequence
from pkgutil import resolve_name
from typing import Any, Final

_WORDS: Final = 624
"""The number of words in a `random.Random` state, and in the seed it gets from the OS."""

_UNUSED: Final = 1 << 31
"""The first word of that state after seeding. The first draw replaces it."""

_NUMPY_SEED_BITS: Final = 96
"""A longer seed is assumed to come from NumPy itself, which uses 128 random bits."""


def is_generator(value: Any) -> bool:
    """Return whether a value is a Python or NumPy random generator."""
    numpy = sys.modules.get("numpy.random")
    kinds = (numpy.Generator, numpy.RandomState, numpy.BitGenerator) if numpy else ()
    return issubclass(type(value), (random.Random, *kinds))


def reduce_singleton(value: Any) -> tuple[Any, ...] | None:
    """Return the reduction of a per-process singleton, or None for other values."""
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
    """Reduce a value in deployed code so that it is fresh wherever it is loaded.

    Returns None for ordinary values and for generators that the user may have seeded.
    """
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
    # This is a NumPy bit generator, or a wrapper whose bit generator is reduced in turn.
    bits = getattr(value, "_bit_generator", value)
    seed_sequence = getattr(bits, "seed_seq", None)
    entropy = getattr(seed_sequence, "entropy", None)
    if type(entropy) is not int or entropy.bit_length() <= _NUMPY_SEED_BITS:
        return None
    arguments = () if bits is value else (bits,)
    return kind, arguments


def is_seeded(generator: Any) -> bool:
    """Return whether the user evidently seeded a generator. A used `Random` does not tell."""
    if reduce_fresh(generator) is not None:
        return False
    return not isinstance(generator, random.Random) or generator.getstate()[1][0] == _UNUSED


def _is_unseeded(state: Sequence[int]) -> bool:
    """Return whether a Mersenne Twister is unused and was seeded by the OS.

    `Random` does not record this, but the two passes that mix a seed into the state are reversible.
    A user's seed is short and repeats, whereas the words from the OS are all different.
    """
    if state[0] != _UNUSED:
        return False

    def spread(word: int, factor: int) -> int:
        return (word ^ word >> 30) * factor

    # The constants come from CPython's `init_by_array`, which starts from a fixed state.
    initial = [19650218]
    for i in range(1, _WORDS):
        initial.append((spread(initial[-1], 1812433253) + i) % 2**32)
    # Undo the second pass, then the first, which added the seed's words.
    mixed = {
        i: ((state[i] + i) ^ spread(state[i - 1], 1566083941)) % 2**32 for i in range(3, _WORDS)
    }
    seed = {
        (mixed[i] - (initial[i] ^ spread(mixed[i - 1], 1664525))) % 2**32 for i in range(4, _WORDS)
    }
    return len(seed) > _WORDS - 16
