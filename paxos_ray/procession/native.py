"""Converts scalars such as NumPy's to built-in Python types."""

import sys
from numbers import Rational, Real
from operator import index
from typing import Any

_NATIVE = frozenset((int, str, float, bool, type(None), bytes, bytearray))


def native(value: Any) -> Any:
    """Convert `value` to an equal built-in `int`, `float`, `str`, `bytes` or `bool`.

    The following are converted:

    - Objects with `__index__`, such as `np.int64` and `IntEnum` members.
    - Subclasses of `float`, and real number types that are not rational, such as `np.float32`.
    - Subclasses of `str` and `bytes`, such as `np.str_` and `StrEnum` members.
    - `np.bool_`.

    Decimals, fractions, arrays and all other objects are returned unchanged.
    """
    if type(value) in _NATIVE:
        return value
    if isinstance(value, str):
        return str.__str__(value)  # `str(value)` would return an enum member's name
    if isinstance(value, bytes):
        return bytes(memoryview(value))
    if isinstance(value, float):
        return float.__float__(value)
    try:
        return index(value)
    except TypeError:
        pass
    if isinstance(value, Real) and not isinstance(value, Rational):
        return float(value)
    numpy = sys.modules.get("numpy")  # NumPy values can exist only if it was imported
    return bool(value) if numpy is not None and isinstance(value, numpy.bool_) else value
