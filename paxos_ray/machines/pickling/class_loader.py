"""Loads classes from the pickles that `by_value.pack_class` writes."""

from collections.abc import Callable
from io import BytesIO
from typing import Any
from weakref import WeakSet

from paxos_ray.machines.pickling.applications import VERSION_PACKAGE, with_ordinary_names
from paxos_ray.machines.pickling.unpickling import Unpickler

Key = tuple[str, str]
"""A class's module and qualified name."""


def key_of(cls: type) -> Key:
    """Return the name that pickles use for a class."""
    module = cls.__module__
    if type(module) is str and VERSION_PACKAGE in module:
        module = with_ordinary_names(module)
    return module, cls.__qualname__


class ClassLoader(Unpickler):
    """Creates a new class for each name that `known` does not resolve."""

    def __init__(self, packed: bytes, known: Callable[[Key], type | None]) -> None:
        super().__init__(BytesIO(packed))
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


CLASS_MAKERS: dict[str, Callable[[tuple[Any, ...]], Key]] = {
    "_make_skeleton_class": lambda args: (
        args[3].get("__module__", ""),
        args[3].get("__qualname__", args[1]),
    ),
    "_make_skeleton_enum": lambda args: (args[4], args[2]),
}
"""Maps cloudpickle's class factories to functions that extract the name from their arguments."""

_sent: WeakSet[type] = WeakSet()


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
