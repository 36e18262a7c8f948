"""Pickles the functions and modules of an application by their ordinary names, so that each version
of it loads its own. `by_value` does the same for its classes."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.machines.pickling.applications import (
    current_application,
    is_named,
    member_of,
    with_ordinary_names,
)
from paxos_ray.machines.pickling.structural_digest import ABSENT, cell_content

KINDS: Final = frozenset((FunctionType, type(cache(len)), ModuleType))
"""The types of the values that `reduce_by_name` takes."""

_ATTRIBUTES: Final = "__name__", "__qualname__", "__defaults__", "__kwdefaults__", "__dict__"


def reduce_by_name(value: Any, owns: Callable[[object], bool]) -> tuple[Any, ...] | None:
    """The reduction of a function or a module; None unless the application `owns` its module."""
    if type(value) is ModuleType:
        return (
            (named_member, (with_ordinary_names(value.__name__),)) if owns(value.__name__) else None
        )
    if owns(value.__module__) and is_named(value):
        return named_member, (with_ordinary_names(value.__module__), value.__qualname__)
    module = getattr(value, "__globals__", {}).get("__name__", "")
    if not owns(module):
        return None
    arguments = _Module(with_ordinary_names(module)), value.__code__
    attributes = {name: getattr(value, name) for name in _ATTRIBUTES}
    state = attributes, list(map(cell_content, value.__closure__ or ()))
    return inner_function, arguments, state, None, None, fill_function


class _Module(str):
    def __reduce__(self) -> tuple[Any, ...]:
        return named_member, (str(self),)


def named_member(module: str, qualname: str = "", application: Any = None) -> Any:
    """A module, or its member, in the version of this or the current `application`. Pickles call
    this function by its name."""
    application = application or current_application()
    is_own = application is not None and application.owns(module)
    imported = application.module(module) if is_own else import_module(module)
    found = member_of(imported, qualname) if qualname else imported
    if found is None:
        raise LookupError(f"the module {module} no longer has {qualname}")
    return found


def inner_function(module: ModuleType, code: CodeType) -> FunctionType:
    """A lambda or an inner function, with the global variables of its module. Pickles call this
    function by its name."""
    cells = tuple(CellType() for _ in code.co_freevars)
    return FunctionType(code, vars(module), closure=cells)


def fill_function(function: FunctionType, state: tuple[dict[str, Any], list[Any]]) -> None:
    """Complete an `inner_function`. Pickles call this function by its name."""
    attributes, contents = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for cell, content in zip(function.__closure__ or (), contents, strict=True):
        if content is not ABSENT:
            cell.cell_contents = content
