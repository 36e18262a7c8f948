"""Unpickles values that may contain code from another Python version. See `stored_code`.

Every pickle that a user's function or class can be in must be read with `loads` or `Unpickler`, or
with an unpickler that uses `find_global`.
"""

import dataclasses
import pickle
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from io import BytesIO
from typing import Any, Final

from paxos_ray.machines.pickling.generated_methods import regenerate_methods
from paxos_ray.machines.pickling.stored_code import load_bare_code

CODE_MARK: Final = b"cloudpickle"
"""Part of every pickle that needs `find_global`. Other pickles can use `pickle.loads`."""

STRIDE_BYTES: Final = 8 << 20
"""How much of a pickle is searched or copied at once. Other threads cannot run meanwhile."""

_SEARCH_BYTES: Final = 1 << 18


class _Missing:
    """Loads a copy of `dataclasses.MISSING`, whose class Python 3.15 removed, as the original."""

    def __new__(cls) -> Any:
        return dataclasses.MISSING


def find_global(find: Callable[[str, str], Any], module: str, name: str) -> Any:
    """Call an unpickler's own `find_class`, and make the result safe on any Python version."""
    if (module, name) == ("dataclasses", "_MISSING_TYPE"):
        return _Missing
    found = find(module, name)
    if "cloudpickle" in module:
        if name == "_builtin_type":
            return lambda kind: load_bare_code if kind == "CodeType" else found(kind)
        if name == "_class_setstate":
            return partial(_fill_class, found)
    return found


def _fill_class(fill: Callable[[type, Any], Any], cls: type, state: Any) -> type:
    fill(cls, state)
    regenerate_methods(cls)
    return cls


class Unpickler(pickle.Unpickler):
    """An unpickler that uses `find_global`."""

    def find_class(self, module: str, name: str) -> Any:
        """See `pickle.Unpickler`."""
        return find_global(super().find_class, module, name)


class StridingReader(BytesIO):
    """Lets other threads run while an unpickler copies a large buffer."""

    def readinto(self, buffer: Any) -> int:
        """See `io.BytesIO`."""
        view, read = memoryview(buffer), super().readinto
        return sum(read(view[at : at + STRIDE_BYTES]) for at in range(0, len(view), STRIDE_BYTES))


def loads(packed: bytes, *, buffers: Iterable[Any] = ()) -> Any:
    """Replace `pickle.loads` for a value that may contain code."""
    if len(packed) > STRIDE_BYTES:
        return Unpickler(StridingReader(packed), buffers=buffers).load()
    if packed.find(CODE_MARK) < 0:
        return pickle.loads(packed, buffers=buffers)
    return Unpickler(BytesIO(packed), buffers=buffers).load()


def loads_in_place(packed: memoryview, *, buffers: Sequence[memoryview] = ()) -> Any:
    """Unpickle a value as `loads` does, copying its pickle only if that contains code."""
    size = _SEARCH_BYTES + len(CODE_MARK)
    pieces = (bytes(packed[at : at + size]) for at in range(0, len(packed), _SEARCH_BYTES))
    if any(CODE_MARK in piece for piece in pieces):
        return loads(bytes(packed), buffers=buffers)
    return pickle.loads(packed, buffers=buffers)
