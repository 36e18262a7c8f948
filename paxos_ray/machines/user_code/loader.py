"""The unpickler for values and classes that may contain code, even from another Python version.

Every pickle that a user's function or class can be in must be read with `loads` or `Unpickler`, or
with an unpickler that uses `find_global`. See `stored_code`.
"""

import dataclasses
import pickle
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from io import BytesIO
from typing import Any, Final
from weakref import WeakSet

from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.layouts import CLASS_MAKERS
from paxos_ray.machines.user_code.old_formats.bare_code import load_bare_code

CODE_MARK: Final = b"cloudpickle"
"""Part of every pickle that needs `find_global`. Other pickles can use `pickle.loads`."""

STRIDE_BYTES: Final = 8 << 20
"""How much of a pickle is searched or copied at once. Other threads cannot run meanwhile."""

_SEARCH_BYTES: Final = 1 << 18

Find = Callable[[str, str], Any]
"""Resolves a pickled module and name to a class or function. None means import it as usual."""

_sent: WeakSet[type] = WeakSet()


class _Missing:
    """Loads a copy of `dataclasses.MISSING`, whose class Python 3.15 removed, as the original."""

    def __new__(cls) -> Any:
        return dataclasses.MISSING


def find_global(find: Find, module: str, name: str) -> Any:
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
    from paxos_ray.machines.user_code.old_formats.generated_methods import regenerate_methods

    fill(cls, state)
    regenerate_methods(cls)
    return cls


class Unpickler(pickle.Unpickler):
    """An unpickler that asks `find` for each name, and otherwise uses `find_global`."""

    def __init__(
        self, packed: bytes | memoryview, buffers: Iterable[Any] = (), find: Find | None = None
    ) -> None:
        super().__init__(_StridingReader(packed), buffers=buffers)
        self._find = find

    def find_class(self, module: str, name: str) -> Any:
        """See `pickle.Unpickler`."""
        found = None if self._find is None else self._find(module, name)
        return find_global(super().find_class, module, name) if found is None else found


class _StridingReader(BytesIO):
    """Lets other threads run while an unpickler copies a large buffer."""

    def readinto(self, buffer: Any) -> int:
        """See `io.BytesIO`."""
        view, read = memoryview(buffer), super().readinto
        return sum(read(view[at : at + STRIDE_BYTES]) for at in range(0, len(view), STRIDE_BYTES))


def loads(packed: bytes, *, buffers: Iterable[Any] = (), find: Find | None = None) -> Any:
    """Replace `pickle.loads` for a value that may contain code."""
    if find is None and len(packed) <= STRIDE_BYTES and packed.find(CODE_MARK) < 0:
        return pickle.loads(packed, buffers=buffers)
    return Unpickler(packed, buffers, find).load()


def loads_in_place(packed: memoryview, *, buffers: Sequence[memoryview] = ()) -> Any:
    """Unpickle a value as `loads` does, copying its pickle only if that contains code."""
    size = _SEARCH_BYTES + len(CODE_MARK)
    pieces = (bytes(packed[at : at + size]) for at in range(0, len(packed), _SEARCH_BYTES))
    if any(CODE_MARK in piece for piece in pieces):
        return loads(bytes(packed), buffers=buffers)
    return pickle.loads(packed, buffers=buffers)


class ClassLoader(Unpickler):
    """Creates a new class for each name that `known` does not resolve."""

    def __init__(self, packed: bytes, known: Callable[[Key], type | None]) -> None:
        super().__init__(packed)
        self._known = known
        self._existing: list[type] = []
        self.lookups: dict[Key, type | None] = {}
        """The result of `known` for each class in the pickle."""
        self.new_classes: list[type] = []
        """The new classes."""

    def find_class(self, module: str, name: str) -> Any:
        """See `pickle.Unpickler`."""
        function = super().find_class(module, name)
        make = CLASS_MAKERS.get(name)
        if make is not None:
            return lambda *args: self._make_class(make(args), function, args)
        if name == "_class_setstate":
            return lambda cls, state: cls if cls in self._existing else function(cls, state)
        return function

    def _make_class(self, key: Key, make: Callable[..., type], args: tuple[Any, ...]) -> type:
        known = self.lookups[key] = self._known(key)
        if known is not None:
            self._existing.append(known)
            return known
        # The second-to-last argument is the class's ID. If cloudpickle has seen that ID before, it
        # overwrites the existing class's attributes and returns that class.
        cls = make(*args[:-2], None, args[-1])
        _sent.add(cls)
        self.new_classes.append(cls)
        return cls

    def named_classes(self) -> list[type]:
        """Return the new classes that can be identified by name.

        Nested classes are excluded, because pickles contain only the last component of their names,
        such as `Config`.
        """
        inner = [
            value
            for cls in self.new_classes
            for name, value in vars(cls).copy().items()
            if isinstance(value, type) and value.__qualname__ == name
        ]
        return [cls for cls in self.new_classes if cls not in inner]


def was_sent(cls: type) -> bool:
    """Return whether the class was unpickled by value instead of being the installed one."""
    return cls in _sent


def load_class(packed: bytes, known: Callable[[Key], type | None] = lambda _: None) -> type:
    """Load a fresh class from a `pack_class` pickle, even if it was loaded before.

    Loading modified code therefore does not affect objects that are already deployed. References to
    other classes are resolved through `known`.
    """
    cls: type = ClassLoader(packed, known).load()
    return cls
