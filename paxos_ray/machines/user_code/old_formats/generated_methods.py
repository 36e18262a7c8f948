"""Generates the methods of dataclasses and named tuples again on another Python version.

They have no source text, so they load as stubs (see `stored_code`).
"""

from collections import namedtuple
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from paxos_ray.machines.user_code.stored_code import is_generated, is_stub

_lost: WeakKeyDictionary[type, list[str]] = WeakKeyDictionary()
"""The names of each class's regenerated methods, which are no longer recognizable as stubs."""


def regenerate_methods(cls: type) -> None:
    """Replace the stubs of generated methods in a class that was just unpickled.

    A subclass that the class refers to is filled first, when it cannot inherit anything yet.
    """
    _regenerate(cls)
    subclasses: list[type] = type.__subclasses__(cls)
    for subclass in subclasses:
        regenerate_methods(subclass)


def _regenerate(cls: type) -> None:
    members = vars(cls).copy()
    is_tuple = "_fields" in members and issubclass(cls, tuple)
    if not is_tuple and "__dataclass_fields__" not in members:
        return
    lost = [name for name, member in members.items() if _is_lost(member, is_tuple)]
    if lost := lost or _lost.get(cls, []):
        _lost[cls] = lost
        fields = members.get("__dataclass_fields__", {}).values()
        if not all(hasattr(each, "name") for each in fields):
            return  # a base's field is still being loaded
        twin = _named_tuple_like(cls) if is_tuple else _dataclass_like(cls)
        for name in lost:
            if name in vars(twin):
                type.__setattr__(cls, name, _adopted(vars(twin)[name], twin, cls))


def _is_lost(member: Any, is_tuple: bool) -> bool:
    function = member.__func__ if type(member) in (staticmethod, classmethod) else member
    if type(function) is FunctionType:
        function = vars(function).get("__wrapped__", function)  # as for a dataclass's `__repr__`
    if type(function) is not FunctionType or not is_stub(function.__code__):
        return False
    is_constructor = is_tuple and "_tuple_new" in function.__globals__
    return is_constructor or is_generated(function.__code__.co_qualname)


def _named_tuple_like(cls: Any) -> type:
    defaults = cls._field_defaults.values()
    twin: type = namedtuple(cls.__name__, cls._fields, rename=True, defaults=defaults)  # type: ignore[misc]
    return twin


def _dataclass_like(cls: Any) -> type:
    """Return a dataclass that inherits the same fields, and has every generated method."""
    options = cls.__dataclass_params__
    inherited = {"__dataclass_fields__": cls.__dataclass_fields__, "__dataclass_params__": options}
    if hasattr(cls, "__post_init__"):
        inherited["__post_init__"] = None
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__doc__": "-"}
    twin = type(cls.__name__, (type("Fields", (), inherited),), names)
    has_slots = "__slots__" in vars(cls)
    return dataclass(
        twin,
        init=options.init,
        order=True,
        unsafe_hash=True,
        frozen=options.frozen,
        slots=has_slots,
    )


def _adopted(member: Any, twin: type, cls: type) -> Any:
    """Make a method of `twin` refer to `cls`, as a frozen dataclass's `__setattr__` must."""
    for cell in getattr(member, "__closure__", None) or ():
        with suppress(ValueError):  # it is empty
            if cell.cell_contents is twin:
                cell.cell_contents = cls
    return member
