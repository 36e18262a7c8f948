"""Pickles an application's functions and modules by their unprefixed names.

Each version of the application therefore loads its own definitions. `by_value` does the same for
classes.
"""

import sys
from collections.abc import Callable
from importlib import import_module
from types import CellType, FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.machines.user_code.applications import (
    current_application,
    is_named,
    member_of,
    with_ordinary_names,
)
from paxos_ray.machines.user_code.bytecode import CACHED, assignments, closure_of, global_names
from paxos_ray.machines.user_code.digests.structural_digest import ABSENT, cell_content
from paxos_ray.machines.user_code.stored_code import load_code, reduce_code
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.released_names import keep_names

KINDS: Final = frozenset((FunctionType, CACHED, ModuleType))
"""The types that `reduce_by_name` accepts."""

_ATTRIBUTES: Final = "__name__", "__qualname__", "__defaults__", "__kwdefaults__", "__dict__"


def reduce_by_name(value: Any, owns: Callable[[object], bool]) -> tuple[Any, ...] | None:
    """Reduce a function or module, or return None if it is not part of the application."""
    if type(value) is ModuleType:
        return (
            (named_member, (with_ordinary_names(value.__name__),)) if owns(value.__name__) else None
        )
    if owns(value.__module__) and is_named(value):
        return named_member, (with_ordinary_names(value.__module__), value.__qualname__)
    module = getattr(value, "__globals__", {}).get("__name__", "")
    if not owns(module) or "__spec__" not in value.__globals__:  # a migration has its own globals
        return None
    code = value.__code__
    read = (name for name in global_names(code) if name not in assignments(code).globals)
    needs = [name for name in read if name in value.__globals__ and name.isidentifier()]
    _, stored = reduce_code(code)
    arguments = _Module(with_ordinary_names(module)), stored, needs
    attributes = {name: getattr(value, name) for name in _ATTRIBUTES}
    contents = map(cell_content, value.__closure__ or ())
    state = attributes, dict(zip(code.co_freevars, contents, strict=True))
    return inner_function, arguments, state, None, None, fill_function


class _Module(str):
    def __reduce__(self) -> tuple[Any, ...]:
        return named_member, (str(self),)


def named_member(module: str, qualname: str = "", application: Any = None) -> Any:
    """Look up a module or its member in the given or current `application` version.

    Pickles refer to this function by name.
    """
    application = application or current_application()
    is_own = application is not None and application.owns(module)
    if not is_own and qualname and (early := _member_during_import(module, qualname)) is not None:
        return early
    imported = application.module_for_value(module) if is_own else import_module(module)
    found = member_of(imported, qualname) if qualname else imported
    if found is None:
        raise LookupError(f"the module {module} no longer has {qualname}")
    return found


def _member_during_import(name: str, qualname: str) -> Any:
    """Look up a member of a module that is still being imported, or return None.

    The import may be waiting for the value that is being loaded, so this thread must not wait for
    the import.
    """
    module = sys.modules.get(name)
    is_importing = getattr(getattr(module, "__spec__", None), "_initializing", False)
    return member_of(module, qualname) if is_importing else None


def reduce_during_import(function: FunctionType) -> Any:
    """Reduce a function by name while the user module that defines it is being imported.

    Pickle's own lookup would block until the import finishes.
    """
    name = function.__module__, function.__qualname__
    is_early = _member_during_import(*name) is function and is_user_module(function.__module__)
    return (named_member, name) if is_early else NotImplemented


def inner_function(module: ModuleType, stored: tuple[Any, ...], needs: list[str]) -> FunctionType:
    """Rebuild a lambda or nested function with its module's globals.

    Pickles refer to this function by name.
    """
    code = load_code(*stored)
    if missing := [name for name in needs if name not in vars(module)]:
        raise LookupError(
            f"the stored function {code.co_qualname} uses `{missing[0]}`, which the module "
            f"{with_ordinary_names(module.__name__)} no longer has. Keep that name, until no "
            "stored value has the function"
        )
    cells = tuple(CellType() for _ in code.co_freevars)
    return FunctionType(code, vars(module), closure=cells)


def fill_function(function: FunctionType, state: tuple[dict[str, Any], dict[str, Any]]) -> None:
    """Finish initializing an `inner_function`. Pickles refer to this function by name."""
    attributes, contents = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for name, cell in closure_of(function).items():
        if contents[name] is not ABSENT:
            cell.cell_contents = contents[name]


keep_names(__name__)
