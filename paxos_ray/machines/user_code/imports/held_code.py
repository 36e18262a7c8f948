"""Finds the application's code in the variables of a live module, such as a registry's handlers.

This looks at the objects themselves, so it does not matter how they got there. It follows the
garbage collector's references, which triggers no properties or lazy proxies and is safe while other
threads modify the objects.
"""

import gc
import sys
from collections import deque
from collections.abc import Collection, Iterator
from enum import Enum
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.applications import with_ordinary_names

_MAX_OBJECTS: Final = 10_000  # per variable, nearest first
_OPAQUE_PACKAGES: Final = frozenset(
    (
        "paxos_ray",
        "ray",
        "logging",
        "threading",
        "concurrent",
        "asyncio",
        "_asyncio",
        "uvloop",
        "sqlalchemy",
    )
)
"""The packages whose objects lead to everything the process is running or has queried."""


class HeldCode(NamedTuple):
    """A `variable` refers to the function or class called `name` in `module`, or to an instance."""

    variable: str
    module: str
    name: str


def code_held_by(
    holder: str, modules: Collection[str], ignored: Collection[str]
) -> Iterator[HeldCode]:
    """Yield one example for each variable of `holder` with code from any version of `modules`.

    Args:
        holder: The name of a live module.
        modules: The ordinary names of the modules whose code to look for.
        ignored: The variables to skip.

    """
    variables = getattr(sys.modules.get(holder), "__dict__", {}) if modules else {}
    for variable, root in variables.copy().items():
        if variable in ignored or variable.startswith("__"):
            continue
        for value in _reachable(root, holder):
            origins = (o for o in _origins(value) if with_ordinary_names(o[0]) in modules)
            if origin := next(origins, None):
                yield HeldCode(variable, *origin)
                break


def is_behavior(method: str) -> bool:
    """Return whether a method with this name makes its class's instances more than data."""
    return method == "__call__" or not method.startswith("_")


def _origins(value: Any) -> Iterator[tuple[str, str]]:
    kind = type(value)
    if kind is FunctionType:
        yield str(value.__globals__.get("__name__")), value.__qualname__
    elif issubclass(kind, type):
        yield _module_of(value), value.__qualname__
    else:
        for cls in filter(_module_of, kind.__mro__):
            members = vars(cls).copy().items()
            if any(type(member) is FunctionType and is_behavior(name) for name, member in members):
                yield _module_of(cls), cls.__qualname__


def _module_of(cls: type) -> str:
    module = vars(cls).get("__module__")
    return module if type(module) is str else ""


def _reachable(root: object, holder: str) -> Iterator[object]:
    seen = {id(root): root}  # keeps the objects alive so that no `id` is reused
    pending = deque([root])
    while pending:
        yield (value := pending.popleft())
        for child in _children(value, holder)[: _MAX_OBJECTS - len(seen)]:
            if gc.is_tracked(child) and id(child) not in seen:
                seen[id(child)] = child
                pending.append(child)


def _children(value: Any, holder: str) -> list[object]:
    kind = type(value)
    if kind is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value)]
    if issubclass(kind, type):
        return list(vars(value).copy().values()) if _module_of(value) == holder else []
    package = str(kind.__module__).partition(".")[0]
    if issubclass(kind, ModuleType | FrameType | Enum) or package in _OPAQUE_PACKAGES:
        return []
    return [child for child in gc.get_referents(value)[:_MAX_OBJECTS] if child is not kind]
