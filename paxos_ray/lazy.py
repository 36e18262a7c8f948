"""Imports the names that a package exports when they are first used.

A program needs few of this package's modules, and each import delays the start of a new Ray worker.
So an `__init__` has its imports under `if TYPE_CHECKING`, where type checkers, editors and the
reference read them, but Python never runs them. To export a name, add one line there:

    from paxos_ray.handles.map import Map as Map

The same line tells `export` where to find the name. Python compiles a branch even if it is never
taken, so the code object of the `__init__` lists each module, followed by the names that are
imported from it. The source would be easier to parse, but an installation may have only bytecode,
and the file may belong to another release by now. Decoding the instructions would slow each start.
"""

from __future__ import annotations

import sys
from importlib import import_module
from types import CodeType
from typing import Any


def export(requires: str | None = None) -> None:
    """Give the package whose `__init__` calls this its `__all__` and its `__getattr__`. The module
    that it `requires` is imported before any of its names."""
    caller = sys._getframe(1)  # noqa: SLF001 - `inspect` is slow to import
    package = caller.f_globals
    modules = _modules_by_name(caller.f_code, package["__name__"])

    def load(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")
        if requires is not None:
            import_module(requires)
        package[name] = getattr(import_module(modules[name]), name)
        return package[name]

    package["__all__"] = sorted(modules)
    package["__getattr__"] = load


def _modules_by_name(code: CodeType, package: str) -> dict[str, str]:
    """The names that this code imports from the modules of the `package`, each with its module.

    `co_names` has each name only once, at its first use. So the imports from one module must stand
    together, and no exported name may be used before its import."""
    # Each `from … import` also has a tuple of its names among the constants.
    imported = {name for names in code.co_consts if isinstance(names, tuple) for name in names}
    modules = {}
    module = None
    for name in code.co_names:
        if name.startswith(f"{package}."):
            module = name
        elif name not in imported:  # another module, or the code after the imports
            module = None
        elif module is not None:
            modules[name] = module
    return modules
