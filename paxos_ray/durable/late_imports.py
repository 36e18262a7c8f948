"""Finds the user's own modules that functions import in their bodies. Hosts import them from their
own files, and the program that deploys the class need not be able to."""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from types import CodeType, FunctionType

from paxos_ray.machines.pickling.bytecode import nested_code
from paxos_ray.machines.pickling.user_modules import is_user_module


def imported_by(code: CodeType, package: str | None) -> Iterator[str]:
    """The names that code in this package imports from the user's modules, and these modules."""
    for inner in nested_code(code):
        instructions = [e for e in dis.get_instructions(inner) if e.opname != "EXTENDED_ARG"]
        for index, instruction in enumerate(instructions):
            if instruction.opname == "IMPORT_NAME":
                level, names = (each.argval for each in instructions[index - 2 : index])
                with suppress(ImportError):  # a relative import outside any package
                    module = resolve_name("." * level + instruction.argval, package)
                    if is_user_module(module.partition(".")[0]):
                        yield from (module, *(f"{module}.{name}" for name in names or ()))


def late_modules(functions: Iterable[FunctionType]) -> dict[str, CodeType]:
    """The code of the modules that these functions import, directly or not. None of it is run."""
    waiting = [
        name
        for function in functions
        for name in imported_by(function.__code__, function.__globals__.get("__package__"))
    ]
    modules, seen = dict[str, CodeType](), {"", "__main__"}
    while waiting:
        name = waiting.pop()
        if name not in seen:
            seen.add(name)
            waiting.append(name.rpartition(".")[0])
            with suppress(Exception):  # it is no module, has no source, or cannot be compiled
                spec = _spec(name)
                source = spec.loader.get_source(name)  # type: ignore[union-attr]
                modules[name] = compile(source, name, "exec", dont_inherit=True)
                waiting += imported_by(modules[name], spec.parent)  # type: ignore[union-attr]
    return modules


def _spec(name: str) -> ModuleSpec | None:
    """As `find_spec`, but imports no package."""
    package = name.rpartition(".")[0]
    if not package or name in sys.modules:
        return find_spec(name)
    folders = getattr(_spec(package), "submodule_search_locations", None)
    return PathFinder.find_spec(name, folders) if folders else None
