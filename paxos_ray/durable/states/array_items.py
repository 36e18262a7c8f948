"""A fast path for collection items that contain only built-in values and NumPy's numbers.

A turn pickles every mutable item that it used, and test-loads those that changed. For a replay
buffer, most of that time would go into looking for user code in the functions that rebuild arrays.
The standard pickler writes the same bytes for these items, and they can always be loaded.
"""

import pickle
import sys
from collections.abc import Callable
from functools import cache
from io import BytesIO
from typing import Any, Final, NamedTuple

_NUMERIC_CODES: Final = "?bhilqBHILQefdFD"


class _OtherValue(Exception):
    pass


class _NumpyParts(NamedTuple):
    """What NumPy's pickles consist of: values of these types, and the makers with these IDs."""

    array: type | None = None
    types: frozenset[type] = frozenset()
    maker_ids: frozenset[int] = frozenset()


@cache
def _numpy_parts() -> _NumpyParts:
    numpy = sys.modules["numpy"]
    array = numpy.zeros(1)
    reductions = array.__reduce_ex__(5), array.__reduce__(), array[0].__reduce__()
    makers = numpy.ndarray, numpy.dtype, *(maker for maker, *_ in reductions)
    dtypes = list(map(numpy.dtype, _NUMERIC_CODES))
    types = frozenset((*map(type, dtypes), *(dtype.type for dtype in dtypes)))
    return _NumpyParts(numpy.ndarray, types, frozenset(map(id, makers)))


class ArrayItemPickler(pickle.Pickler):
    """Pickles such items in one thread. `reduce` sees each array, and can veto the fast path."""

    def __init__(self, reduce: Callable[[Any], object]) -> None:
        self._buffer = BytesIO()
        super().__init__(self._buffer, 5)
        self._reduce = reduce
        self._parts = _NumpyParts()  # until an item shows that the program uses NumPy

    def pack(self, value: Any) -> bytes | None:
        """Return an item's pickle, or None if it contains any other kind of value."""
        try:
            self.dump(value)
            return self._buffer.getvalue()
        except _OtherValue:
            return None
        finally:
            self.clear_memo()
            self._buffer.seek(0)
            self._buffer.truncate()

    def reducer_override(self, value: Any) -> Any:
        """See `pickle.Pickler`. Not called for plain values."""
        kind = type(value)
        array, types, maker_ids = self._parts
        if kind in types or id(value) in maker_ids:
            return NotImplemented
        if kind is array and self._reduce(value) is None:
            return NotImplemented
        if array is None and kind.__module__ == "numpy":
            self._parts = _numpy_parts()
            return self.reducer_override(value)
        raise _OtherValue
