"""Lazy exports: a package imports each of its public names on first use.

Most programs need only a few modules, and every import slows the startup of a Ray worker. A lazy
`__init__` therefore declares each name twice: as an import under `if TYPE_CHECKING`, for type
checkers, editors and the API reference, and in the table that it passes to `export`.
tests/test_exports.py checks that the two agree.

Type checkers never see the package's `__getattr__`, so they report misspelled names.
"""

import time
from collections.abc import Mapping
from importlib import import_module
from types import BuiltinFunctionType
from typing import Any


def export(
    namespace: dict[str, Any], exports: Mapping[str, list[str]], requires: str | None = None
) -> None:
    """Define a package's `__all__`, `__getattr__` and `__dir__`.

    Args:
        namespace: The package's `globals()`.
        exports: The exported names, by module. Module names are relative to the package.
        requires: A module to import before any of the names.
    """
    package = namespace["__name__"]
    modules = {name: module for module, names in exports.items() for name in names}

    def load(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if requires is not None:
            import_module(requires)
        namespace[name] = getattr(import_module(f"{package}.{modules[name]}"), name)
        return namespace[name]

    def list_names() -> list[str]:
        # freezegun patches `time` and then reads every listed attribute of every module. That would
        # import the whole package and Ray, and leave fake datetimes in their constants.
        if not isinstance(time.time, BuiltinFunctionType):
            return sorted(namespace)
        return sorted({*namespace, *modules})

    namespace.update(__all__=sorted(modules), __getattr__=load, __dir__=list_names)
