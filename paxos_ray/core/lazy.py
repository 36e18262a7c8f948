"""Names of a package that are imported when they are first used.

A client needs few of the modules of its packages, and each import delays the start of a new Ray
worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any


def lazy_names(package: dict[str, Any], where: Mapping[str, str]) -> Callable[[str], Any]:
    """The `__getattr__` of the package whose globals are `package`; its `__all__` is extended, too.
    `where` has the names that each module offers, with spaces between them."""
    modules = {name: module for module, names in where.items() for name in names.split()}
    package["__all__"] = sorted([*package.get("__all__", ()), *modules])

    def find(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")
        package[name] = getattr(import_module(f"{package['__name__']}.{modules[name]}"), name)
        return package[name]

    return find
