"""Resolves names through an application's `import` statements without running it."""

import ast
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.util import find_spec, resolve_name
from pathlib import Path
from typing import Final, NamedTuple

from paxos_ray.machines.user_code.applications import module_of

FINDS_DATA: Final = re.compile(
    rb"\b(__file__|__path__|__spec__|find_spec|pkgutil|pkg_resources|importlib_resources|jinja2"
    rb"|mako|Flask|Blueprint|Jinja2Templates|StaticFiles)\b|importlib.*\bresources\b"
)
"""Matches the ways in which a module can access the data files next to it."""


class Name(NamedTuple):
    """A `module`, or the object at an attribute `path` within it."""

    module: str
    path: tuple[str, ...] = ()


@dataclass
class Scope:
    """The statements of a module, including those in its functions."""

    nodes: list[ast.AST] = field(default_factory=list)
    imports: list[Name] = field(default_factory=list)
    aliases: dict[str, list[Name]] = field(default_factory=dict)
    """The possible targets of each variable that an import binds."""
    stars: list[str] = field(default_factory=list)
    """The modules named in `from ... import *` statements."""
    functions: set[str] = field(default_factory=set)
    variables: set[str] = field(default_factory=set)
    """All names that are bound by something other than an import."""


class ModuleNames:
    """The modules in a set of files, parsed lazily."""

    def __init__(self, contents: Mapping[str, bytes]) -> None:
        files = {module: name for name in contents if (module := module_of(name))}
        self.texts = {module: contents[name] for module, name in files.items()}
        self.packages = {module for module, name in files.items() if "/__init__." in name}
        parts = [module.split(".") for module in files]
        self._importable = {".".join(each[: n + 1]) for each in parts for n in range(len(each))}
        self._scopes: dict[str, Scope] = {}

    @classmethod
    def in_folder(cls, folder: Path) -> ModuleNames:
        """Read the modules of an unpacked version."""
        return cls(_modules_below(folder, ""))

    @classmethod
    def of_process(cls, packages: Iterable[str]) -> ModuleNames:
        """Read the modules that this process would import from these top-level packages.

        A run check has no other copy of them.
        """
        contents: dict[str, bytes] = {}
        for package in packages:
            with suppress(ImportError, ValueError, OSError):  # blocked, mocked or removed
                if (spec := find_spec(package)) is None:
                    continue
                for folder in spec.submodule_search_locations or ():
                    contents |= _modules_below(Path(folder), f"{package}/")
                if spec.submodule_search_locations is None and spec.origin:
                    contents[f"{package}.py"] = _text_of(Path(spec.origin))
        return cls(contents)

    def scope(self, module: str) -> Scope:
        """Return a module's statements. A library module's scope is empty."""
        if module not in self._scopes:
            package = module if module in self.packages else module.rpartition(".")[0]
            self._scopes[module] = _read(self.texts.get(module, b""), package)
        return self._scopes[module]

    def follow(self, start: Name) -> list[Name]:
        """Return the modules that re-export or define a name, each with its local name for it.

        A package that merely contains a submodule is not included.
        """
        found = []
        seen = set()
        pending = [start]
        while pending:
            if (name := pending.pop()) in seen:
                continue
            seen.add(name)
            if not name.path:
                found.append(name)
                continue
            first, rest = name.path[0], name.path[1:]
            submodule = f"{name.module}.{first}"
            meanings = self.meanings(name.module, first)
            if submodule in self._importable and not meanings:
                pending.append(Name(submodule, rest))
            else:
                found.append(name)
                pending += (Name(each.module, each.path + rest) for each in meanings)
        return found

    def meanings(self, module: str, variable: str) -> list[Name]:
        """Return the names that a module imports as `variable`, except its own submodule."""
        scope = self.scope(module)
        own = Name(module, (variable,)), Name(f"{module}.{variable}")
        starred = (each for each in scope.stars if self._exports(each, variable, {module}))
        names = [*scope.aliases.get(variable, ()), *(Name(each, (variable,)) for each in starred)]
        return [name for name in names if name not in own]

    def _exports(self, module: str, variable: str, seen: set[str]) -> bool:
        scope = self.scope(module)
        if variable in scope.variables or variable in scope.aliases or module == "paxos_ray":
            return True
        seen.add(module)
        return any(self._exports(each, variable, seen) for each in scope.stars if each not in seen)


def path_of(node: ast.AST) -> tuple[str, ...]:
    """Return the parts of a dotted name like `a.b.c`, or `()` for any other expression."""
    if isinstance(node, ast.Attribute) and (owner := path_of(node.value)):
        return *owner, node.attr
    return (node.id,) if isinstance(node, ast.Name) else ()


def _modules_below(folder: Path, prefix: str) -> dict[str, bytes]:
    contents = {}
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names if module_of(name)):
            with suppress(OSError):  # a broken symlink
                contents[prefix + path.relative_to(folder).as_posix()] = _text_of(path)
    return contents


def _text_of(path: Path) -> bytes:
    return path.read_bytes() if path.suffix == ".py" else b""


def _read(text: bytes, package: str) -> Scope:
    scope = Scope()
    with suppress(SyntaxError, ValueError, RecursionError):  # compiled or not importable
        scope.nodes = list(_nodes_that_run(ast.parse(text)))
    for node in scope.nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                scope.imports.append(Name(alias.name))
                bound = alias.name if alias.asname else alias.name.partition(".")[0]
                scope.aliases.setdefault(alias.asname or bound, []).append(Name(bound))
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # a relative import beyond the top-level package
                module = resolve_name("." * node.level + (node.module or ""), package)
                _add_from(scope, module, node)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            scope.functions.add(node.name)
            scope.variables.add(node.name)
        elif isinstance(node, ast.ClassDef):
            scope.variables.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            scope.variables.add(node.id)
    return scope


def _add_from(scope: Scope, module: str, node: ast.ImportFrom) -> None:
    for alias in node.names:
        if alias.name == "*":
            scope.imports.append(Name(module))
            scope.stars.append(module)
        else:
            name = Name(module, (alias.name,))
            scope.imports.append(name)
            scope.aliases.setdefault(alias.asname or alias.name, []).append(name)


def _nodes_that_run(tree: ast.AST) -> Iterator[ast.AST]:
    pending = [tree]
    while pending:
        yield (node := pending.pop())
        if isinstance(node, ast.If) and path_of(node.test)[-1:] == ("TYPE_CHECKING",):
            pending += node.orelse
        else:
            pending += ast.iter_child_nodes(node)
