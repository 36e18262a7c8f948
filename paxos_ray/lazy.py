"""Lazy exports: a package imports each of its public names on first use.

Most programs need only a few modules, and every import slows the startup of a Ray worker. A lazy
`__init__` therefore has its imports under `if TYPE_CHECKING`, where type checkers, editors and the
API reference read them, and so does `export`. Each import has one name and a full module name.

Type checkers never see the package's `__getattr__`, so they report misspelled names.
"""

import sys
import time
from importlib import import_module
from types import BuiltinFunctionType, CodeType
from typing import Any


def export(namespace: dict[str, Any], requires: str | None = None, **unlisted: str) -> None:
    """Define the calling package's `__all__`, `__getattr__` and `__dir__`.

    Args:
        namespace: The package's `globals()`.
        requires: A module to import before any of the names.
        **unlisted: The module of each former public name that stored pickles can refer to.
    """
    package = namespace["__name__"]
    modules = _imports_in(sys._getframe(1).f_code, package)  # noqa: SLF001

    def load(name: str) -> Any:
        if (module := modules.get(name) or unlisted.get(name)) is None:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if requires is not None:
            import_module(requires)
        namespace[name] = getattr(import_module(module), name)
        return namespace[name]

    def list_names() -> list[str]:
        # freezegun patches `time` and then reads every listed attribute of every module. That would
        # import the whole package and Ray, and leave fake datetimes in their constants.
        if not isinstance(time.time, BuiltinFunctionType):
            return sorted(namespace)
        return sorted({*namespace, *modules})

    namespace.update(__all__=sorted(modules), __getattr__=load, __dir__=list_names)


def _imports_in(code: CodeType, package: str) -> dict[str, str]:
    """Return the module of each name that `code` imports from a module of `package`.

    The source may not be installed, and `dis` would slow down startup. Compiled code lists its
    names in order of appearance, and has a constant with the names of each import.
    """
    imported = set(code.co_consts)
    modules, module = {}, None
    for name in code.co_names:
        if name.startswith(f"{package}."):
            module = name
        elif module is not None and (name,) in imported:
            modules[name] = module
    return modules
