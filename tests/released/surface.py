"""Describes the API of the imported release: its names, arguments, fields, bases and commands.

The description consists of JSON values. As a program, this module prints it, so that a test can
describe an earlier release in another process. It must therefore import nothing from `tests`."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import json
import re
import sys
import textwrap
import types
import typing
from collections.abc import Iterator
from enum import Enum
from importlib import import_module
from pathlib import Path
from types import UnionType
from typing import Any

import typer
from annotationlib import Format, get_annotations

import paxos_ray
from paxos_ray.cli.app import app

PACKAGE = "paxos_ray"
MODULES = ("", "chaos", "core", "procession", "simulation", "testing")
"""The modules whose `__all__` is for users."""

VARIABLE = re.compile(r"(PAXOS_RAY|RAY)_\w+")

PROTOCOLS = re.compile(
    r"__(call|a?enter|a?exit|a?iter|a?next|await|len|getitem|contains|lt|le|add|int|bool|getattr)__"
)
"""The special methods that `with`, `for`, `await`, `len`, `<` and the like need."""

UNINTERESTING = {"builtins.object", "abc.ABC", "typing.Protocol"}

INTERNAL = re.compile(
    PACKAGE + r"\.(actors\.(client|gate|nearby|guard|authority|settings:(Settings|Wish))"
    r"|client\.(client|flow_control|link|replica_reads)|transport\.endpoints"
    r"|core\.(state|dissemination|recording|succession)"
    r"|machines\.(blueprint|hosted|travel|values|standard:Method))\b"
)
"""Internal classes. Public objects refer to them, but programs never use them."""

MADE = {f"{PACKAGE}.{name}" for name in ("Context", "Legislator", "Promise")}
"""The classes in `paxos_ray` that programs create instances of, for example in their tests, besides
errors and classes with fields. Of the other classes, they only receive instances."""


def described() -> dict[str, Any]:
    """Describe the imported package, as far as this is possible without an island."""
    surface = Surface()
    surface.read()
    names = {"modules": surface.modules, "classes": surface.classes}
    description = {"version": paxos_ray.__version__, **names, **command_line()}
    whole: dict[str, Any] = json.loads(json.dumps(description))
    return whole


class Surface:
    """Describes objects as JSON values. Each class is described once, by its module and name."""

    def __init__(self) -> None:
        self.modules: dict[str, dict[str, Any]] = {}
        self.classes: dict[str, dict[str, Any]] = {}
        self._aliases: dict[type, list[str]] = {}
        self._by_name: dict[str, Any] = {}

    def read(self) -> None:
        """Describe all public modules of the installed package."""
        offered = {}
        for module in MODULES:
            name = f"{PACKAGE}.{module}".rstrip(".")
            loaded = import_module(name)
            offered[name] = {each: getattr(loaded, each) for each in loaded.__all__}
        for module, names in offered.items():
            for name, value in names.items():
                if isinstance(value, type):
                    self._aliases.setdefault(value, []).append(f"{module}.{name}")
        for name, loaded in list(sys.modules.items()):
            if is_ours(name):
                self._by_name |= {k: v for k, v in vars(loaded).items() if isinstance(v, type)}
        for module, names in offered.items():
            self.modules[module] = {name: self.describe(value) for name, value in names.items()}
            self.modules[module].pop("__version__", None)

    def describe(self, value: Any) -> dict[str, Any]:
        """One object: a class, a function, a module, or a value."""
        if isinstance(value, types.ModuleType):
            return {"is": "module"}
        if isinstance(value, type):
            return {"is": "class", "class": self._keys(value)}
        if inspect.isroutine(value):
            return self._function(value)
        if typing.get_origin(value) is typing.Literal:
            return {"is": "choice", "of": list(typing.get_args(value))}
        return {"is": "value", "value": plain(value), "class": self._keys(type(value))}

    def _class(self, cls: type) -> str | None:
        """Describe a class, and return its key. None if it is internal, or not of this package."""
        key = f"{cls.__module__}:{cls.__qualname__}"
        if not is_ours(cls.__module__) or (cls not in self._aliases and INTERNAL.match(key)):
            return None
        if key not in self.classes:
            self.classes[key] = described = {}
            described |= {
                "names": self._aliases.get(cls, []),
                "bases": self._bases(cls),
                "hashable": cls.__hash__ is not None,
                "construct": self._constructor(cls),
                "fields": fields_of(cls),
                "members": dict(sorted(dict(self._members(cls)).items())),
            }
        return key

    def _bases(self, cls: type) -> list[str]:
        """All base classes, by their public names."""
        bases = []
        for base in cls.__mro__[1:]:
            name = f"{base.__module__}.{base.__qualname__}"
            bases += self._aliases.get(base, [] if is_ours(base.__module__) else [name])
        return [name for name in bases if name not in UNINTERESTING]

    def _constructor(self, cls: type) -> list[dict[str, Any]] | None:
        """The arguments of the constructor. None if programs do not create instances."""
        aliases = self._aliases.get(cls, [])
        if not aliases or issubclass(cls, Enum) or getattr(cls, "_is_protocol", False):
            return None
        if issubclass(cls, Exception):
            if not inspect.isfunction(cls.__init__):
                return [{"name": "message", "kind": "positional_only"}]
        elif not MADE.intersection(aliases) and fields_of(cls) is None:
            if any(name.count(".") == 1 for name in aliases):
                return None
        signature = inspect.signature(cls, annotation_format=Format.STRING)
        if fields_of(cls) and "keywords" in signature.parameters:
            return None  # a wrapper in 0.18 hides the arguments, which are the fields
        hints = self._hints(cls.__init__) | self._hints(cls)
        for parameter in signature.parameters.values():
            private = [c for c in classes_in(hints.get(parameter.name)) if c not in self._aliases]
            if any(is_ours(c.__module__) for c in private) or parameter.name.startswith("_"):
                return None
        return parameters(signature)

    def _members(self, cls: type) -> Iterator[tuple[str, dict[str, Any]]]:
        names = set()
        for base in cls.__mro__:
            if is_ours(base.__module__):
                names |= set(vars(base)) | set(get_annotations(base, format=Format.STRING))
        for name in names:
            if not name.startswith("_") or PROTOCOLS.fullmatch(name):
                if not self._is_internal(cls, name):
                    yield name, self._member(cls, name)
        for name, found in self._assigned(cls):
            yield name, {"is": "value", "class": found}

    def _is_internal(self, cls: type, name: str) -> bool:
        """Whether a member takes or returns instances of internal classes."""
        static = inspect.getattr_static(cls, name, None)
        function = getattr(static, "fget", static)
        found = self._hints(function).values() if inspect.isfunction(function) else ()
        met = {each for hint in found for each in classes_in(hint)} - set(self._aliases)
        return any(INTERNAL.match(f"{each.__module__}:{each.__qualname__}") for each in met)

    def _member(self, cls: type, name: str) -> dict[str, Any]:
        static = inspect.getattr_static(cls, name, None)
        function = getattr(static, "__func__", static)
        if isinstance(static, property):
            return {"is": "value", "class": self._returned(static.fget)}
        if hasattr(static, "func"):  # a cached property
            return {"is": "value", "class": self._returned(static.func)}
        if inspect.isfunction(function):
            described = self._function(
                getattr(cls, name), bound=not isinstance(static, staticmethod)
            )
            if self._hints(function).get("return") is typing.Self:
                described["class"] = self._keys(cls)
            return described
        if is_ours(type(static).__module__) and hasattr(type(static), "__get__"):
            return {
                "is": "method",
                "arguments": parameters(static.__signature__),
                "class": self._returned(type(static).__get__),
            }
        hint = self._hints(cls).get(name)
        return {"is": "value", "class": self._keys(hint)}

    def _assigned(self, cls: type) -> Iterator[tuple[str, list[str]]]:
        """The public attributes that `__init__` sets, with their classes if these are known."""
        for base in reversed(cls.__mro__):
            made = vars(base).get("__init__")
            if not is_ours(base.__module__) or not inspect.isfunction(made):
                continue
            try:
                tree = ast.parse(textwrap.dedent(inspect.getsource(made)))
            except OSError:  # generated, as for a dataclass
                continue
            hints = self._hints(made)
            for node in ast.walk(tree):
                for target, value in assignments(node):
                    if isinstance(target, ast.Attribute) and not target.attr.startswith("_"):
                        if isinstance(value, ast.Call) and isinstance(value.func, ast.Name):
                            found: Any = made.__globals__.get(value.func.id)
                        else:
                            found = hints.get(getattr(value, "id", ""))
                        yield target.attr, self._keys(found)

    def _function(self, function: Any, bound: bool = False) -> dict[str, Any]:
        try:
            signature = inspect.signature(function, annotation_format=Format.STRING)
        except ValueError:
            return {"is": "function", "arguments": [], "async": False, "class": []}
        declared = parameters(signature)
        return {
            "is": "function",
            "arguments": declared[1:] if bound and not inspect.ismethod(function) else declared,
            "async": inspect.iscoroutinefunction(function),
            "class": self._returned(function),
        }

    def _returned(self, function: Any) -> list[str]:
        return self._keys(self._hints(function).get("return"))

    def _keys(self, hint: Any) -> list[str]:
        return sorted({key for cls in classes_in(hint) if (key := self._class(cls)) is not None})

    def _hints(self, thing: Any) -> dict[str, Any]:
        try:
            return typing.get_type_hints(
                thing, localns=self._missing(thing), format=Format.FORWARDREF
            )
        except (NameError, TypeError, AttributeError):
            return {}

    def _missing(self, thing: Any) -> dict[str, Any]:
        """Names that a module imports for type checkers only."""
        known: set[str] = set()
        for each in getattr(thing, "__mro__", (thing,)):
            known |= vars(sys.modules.get(getattr(each, "__module__", ""), types)).keys()
        return {name: cls for name, cls in self._by_name.items() if name not in known}


def is_ours(module: str) -> bool:
    """Whether a module belongs to this package."""
    return module.split(".")[0] == PACKAGE


def classes_in(hint: Any) -> Iterator[type]:
    """All classes that a type hint names."""
    origin = typing.get_origin(hint)
    if isinstance(alias := origin or hint, typing.TypeAliasType):
        yield from classes_in(alias.__value__)
    elif isinstance(origin or hint, type):
        yield origin or hint
    if origin is not typing.Literal:
        for part in typing.get_args(hint):
            yield from classes_in(part)


def assignments(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr | None]]:
    """Each target of an assignment, with its value if it has one of its own."""
    if isinstance(node, ast.AnnAssign):
        yield node.target, node.value
    elif isinstance(node, ast.Assign):
        for target in node.targets:
            if isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple):
                yield from zip(target.elts, node.value.elts, strict=True)
            elif isinstance(target, ast.Tuple):
                yield from ((each, None) for each in target.elts)
            else:
                yield target, node.value


def parameters(signature: inspect.Signature) -> list[dict[str, Any]]:
    """The arguments that a function takes, in order."""
    return [
        {"name": each.name, "kind": each.kind.name.lower()}
        | ({} if each.default is each.empty else {"default": plain(each.default)})
        for each in signature.parameters.values()
    ]


def fields_of(cls: type) -> dict[str, Any] | None:
    """The fields of a named tuple, dataclass, pydantic model or enumeration, in order."""
    if issubclass(cls, Enum):
        return {
            "of": "enum",
            "names": {name: plain(each.value) for name, each in cls.__members__.items()},
        }
    if hasattr(cls, "_fields"):
        return {"of": "tuple", "names": list(cls._fields)}
    if dataclasses.is_dataclass(cls):
        return {"of": "dataclass", "names": [field.name for field in dataclasses.fields(cls)]}
    if hasattr(cls, "model_fields"):
        return {"of": "model", "names": list(cls.model_fields)}
    return None


def plain(value: Any) -> Any:
    """Convert a value to JSON. If JSON has no such value, return the name of the object or of its
    type."""
    if value is None or type(value) in (bool, int, float, str):
        return value
    if isinstance(value, float):  # a subclass serves wherever the number did
        return float(value)
    if isinstance(value, list | tuple | set | frozenset):
        each = [plain(part) for part in value]
        return sorted(each, key=str) if isinstance(value, set | frozenset) else each
    if isinstance(value, dict):
        return {str(key): plain(part) for key, part in value.items()}
    if isinstance(value, type) or inspect.isroutine(value):
        return f"<{value.__name__}>"
    if dataclasses.is_dataclass(value):
        members = {
            field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)
        }
        return {type(value).__name__: members}
    if isinstance(value, UnionType):  # Python 3.14 renamed this class
        return "<a UnionType>"
    return f"<a {type(value).__name__}>"


def command_line() -> dict[str, Any]:
    """Commands with their options and arguments, environment variables, and exit codes."""
    command = typer.main.get_command(app)
    return {
        "commands": dict(_commands(command, "paxos-ray")),
        "variables": sorted(variables()),
        "exits": sorted({int(code) for code in re.findall(r"\b\d+\b", command.epilog or "")}),
    }


def _commands(command: Any, name: str) -> Iterator[tuple[str, dict[str, Any]]]:
    parameters = [_parameter(each) for each in command.params]
    yield (
        name,
        {
            "arguments": [each for each in parameters if not each["options"]],
            "options": {option: each for each in parameters for option in each["options"]},
        },
    )
    for below, inner in sorted(getattr(command, "commands", {}).items()):
        yield from _commands(inner, f"{name} {below}")


def _parameter(parameter: Any) -> dict[str, Any]:
    is_option = parameter.param_type_name == "option"
    limits = parameter if hasattr(parameter, "min") else getattr(parameter, "type", None)
    return {
        "name": parameter.name,
        "options": [*parameter.opts, *parameter.secondary_opts] if is_option else [],
        "required": parameter.required,
        "flag": getattr(parameter, "is_flag", False),
        "many": parameter.nargs != 1 or getattr(parameter, "multiple", False),
        "default": plain(parameter.default),
        "least": getattr(limits, "min", None),
        "most": getattr(limits, "max", None),
    }


def variables() -> set[str]:
    """The environment variables that the package's source names."""
    found = set()
    for path in Path(paxos_ray.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                if VARIABLE.fullmatch(node.value):
                    found.add(node.value)
    return found


if __name__ == "__main__":
    json.dump(described(), sys.stdout)
