"""Stores a source deployment's migration so it outlives its release and Python version.

The function, its plain helpers and the expressions that define its constants are stored as source
text. Classes and all other global variables, such as settings and clients, are stored by name and
resolved in the release that loads the actor. The values of the application's variables are
therefore never stored.
"""

import ast
import logging
import os
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, is_dataclass
from enum import Enum
from functools import partial
from importlib.machinery import SourceFileLoader
from importlib.util import resolve_name
from inspect import unwrap
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from paxos_ray.durable.code.code_reader import ActorCodeReader
from paxos_ray.machines.user_code import text_loading
from paxos_ray.machines.user_code.applications import Application, is_named, key_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.bytecode import assignments, global_names, names_in
from paxos_ray.machines.user_code.digests.structural_digest import cell_content, examine_class
from paxos_ray.machines.user_code.function_text import (
    NO_FILE,
    Definition,
    FunctionText,
    compiled,
    definition_of,
    located,
    syntax_of,
)
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS

Namespace = dict[str, Any]

_VALUE_MODULES: Final = frozenset(
    ("builtins", "collections", "datetime", "decimal", "fractions", "pathlib", "uuid", "zoneinfo")
)
_PLAIN_FUNCTIONS: Final = (
    *(abs, len, max, min, round, sorted, sum),
    *(re.compile, logging.getLogger, os.getenv, os.environ.get),
)
_PLAIN_METHODS: Final = frozenset(
    ("format", "items", "join", "keys", "lower", "split", "strip", "upper", "values")
)


@dataclass(eq=False)
class _Part:
    """A stand-in for a value: its `reduction` for the pickle and `identity` for the digest."""

    reduction: tuple[Any, ...]
    identity: Any


class TextPacker:
    """Serializes a migration for the application that consists of `packages`.

    The methods raise `ValueError` and any pickling error.
    """

    def __init__(self, packages: Iterable[str]) -> None:
        self._application = Application(packages)
        self._variables: dict[tuple[int, str], Any] = {}
        self._homes = {
            id(value): (vars(module), name)
            for module_name, module in sorted(sys.modules.copy().items())
            if self._application.owns(module_name) and module is not None
            for name, value in vars(module).copy().items()
            if type(value) not in ATOMS and type(value) is not tuple
        }
        self.has_bytecode = False
        """Whether `pack` encountered a class that is not part of the application."""

    def pack(self, migrate: Any) -> bytes:
        """Return the bytes for `Migration.packed`."""
        pickled = pack(self._root(migrate), Catalogue({}, self._application), self._reduce)
        packages = sorted(self._application.packages)
        return text_loading.TextMigration(packages, self.own_digest(migrate), pickled).pack()

    def digest(self, migrate: Any) -> str:
        """Return a digest of everything that is stored."""
        return examine_class(self._root(migrate), _PartReader(self._part_for))[0]

    def own_digest(self, migrate: Any) -> str:
        """Return a digest of the parts that `own_code` would extract from a pickled migration."""
        return self.digest(self._own_parts(migrate))

    def _own_parts(self, migrate: Any) -> Any:
        if (call := self._creating_call(migrate)) is not None:  # its values may be secrets
            function = unwrap(getattr(migrate, "func", getattr(migrate, "__func__", migrate)))
            text = self._function(function).identity[0][0] if self._has_text(function) else ""
            return call.identity[0], text
        migrate = unwrap(migrate)
        if isinstance(migrate, partial):
            return self._own_parts(migrate.func), migrate.args, migrate.keywords
        if isinstance(migrate, MethodType):
            return self._own_parts(migrate.__func__), migrate.__self__
        return self._function(migrate).identity[0] if self._has_text(migrate) else migrate

    def _creating_call(self, migrate: Any) -> _Part | None:
        """Return the module-level call in the application that created a migration, if any."""
        if isinstance(migrate, MethodType):
            return self._creating_call(migrate.__self__) if migrate.__name__ == "__call__" else None
        if id(migrate) not in self._homes:
            return None
        namespace, name = self._homes[id(migrate)]
        seen = set()
        while (origin := imported_from(namespace, name)) and origin not in seen:
            seen.add(origin)
            namespace, name = vars(origin[0]), origin[1]
        call = assigned_to(namespace, name)
        if isinstance(call, ast.Call) and count_bindings(namespace, name) == 1:
            return self._formula(ast.unparse(call), namespace)
        return None

    def _root(self, migrate: Any) -> Any:
        """Return what to store. Hosts recreate a migration made by a call or a decorator."""
        if (call := self._creating_call(migrate)) is not None:
            is_method = isinstance(migrate, MethodType)
            return _call(MethodType, migrate.__func__, call) if is_method else call
        if isinstance(migrate, partial):
            arguments = {"f": self._root(migrate.func), "a": migrate.args, "k": migrate.keywords}
            return self._formula("partial(f, *a, **k)", {}, partial=partial, **arguments)
        inner = unwrap(migrate)
        if inner is migrate or not self._has_text(inner):
            return migrate
        decorators = getattr(_definition(inner), "decorator_list", ())
        if not decorators or inner.__globals__.get(inner.__qualname__) is not migrate:
            return migrate
        calls = "".join(f"({ast.unparse(each)})(" for each in decorators)
        text = f"{calls}_function_{')' * len(decorators)}"
        return self._formula(text, inner.__globals__, _function_=inner)

    def _reduce(self, value: Any) -> tuple[Any, ...] | None:
        if isinstance(value, type) and self._is_users(value.__module__):
            if not (self._application.owns(value.__module__) and is_named(value)):
                self._check_class(value)
                self.has_bytecode = True
        self.has_bytecode |= type(value) is CodeType
        part = self._part_for(value)
        return reduce_fresh(value) if part is None else part.reduction

    def _check_class(self, cls: type) -> None:
        """Validate a class outside the application, which is pickled with its variables' values."""
        methods = (unwrap(each) for base in cls.__mro__ for each in vars(base).copy().values())
        for method in filter(self._has_text, methods):
            for name in global_names(method.__code__):
                value = method.__globals__.get(name)
                is_code = isinstance(value, type | ModuleType | FunctionType)
                if value is not None and not is_code and not _is_literal(method.__globals__, name):
                    raise ValueError(
                        f"the class {cls.__qualname__} would be stored with the value of `{name}`. "
                        "Move the class to the top of a module of the application"
                    )

    def _part_for(self, value: Any) -> _Part | None:
        if type(value) is _Part:
            return value
        if self._has_text(value):
            return self._function(value)
        if type(value) is MethodType and self._has_text(value.__func__):
            return _call(MethodType, value.__func__, value.__self__)
        if isinstance(value, Enum) and value.name in type(value).__members__:
            return _call(getattr, type(value), value.name)
        is_code = isinstance(value, type | ModuleType | FunctionType)
        if id(value) in self._homes and not is_code and type(value) not in (list, dict, set):
            found = self._variable(*self._homes[id(value)], ())  # such as settings in a closure
            return found if type(found) is _Part else None
        return None

    def _is_users(self, module: str | None) -> bool:
        return self._application.owns(module) or is_user_module(module)

    def _has_text(self, value: Any) -> bool:
        return type(value) is FunctionType and self._is_users(value.__globals__.get("__name__"))

    def _function(self, function: FunctionType) -> _Part:
        namespace = function.__globals__
        definition = _definition(function)
        text = FunctionText.of(function.__code__, definition)
        variables = self._variables_of(compiled(text), namespace)
        cells = dict(zip(text.free, map(cell_content, function.__closure__ or ()), strict=True))
        defaults: dict[str, Any] = {
            "__defaults__": function.__defaults__,
            "__kwdefaults__": function.__kwdefaults__,
        }
        if text.qualname.isidentifier():  # then its defaults use only global variables
            arguments = definition.args
            pairs = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
            by_name = ", ".join(f"{a.arg!r}: {ast.unparse(value)}" for a, value in pairs if value)
            in_order = "".join(f"{ast.unparse(each)}," for each in arguments.defaults)
            defaults["__defaults__"] = self._formula(f"({in_order})", namespace)
            defaults["__kwdefaults__"] = self._formula(f"{{{by_name}}}", namespace)
        state = {**_place_of(namespace), **variables}, defaults, cells
        make = text_loading.make_function
        own = _structure(ast.parse(text.text)), defaults, cells
        return _Part(
            (make, tuple(text), state, None, None, text_loading.set_variables),
            (own, function.__code__.co_name, variables),
        )

    def _formula(self, text: str, namespace: Namespace, **given: Any) -> _Part:
        variables = self._variables_of(compile(text, NO_FILE, "eval"), namespace) | given
        reduction = text_loading.evaluate, (text, {**_place_of(namespace), **variables})
        return _Part(reduction, (_structure(ast.parse(text)), variables))

    def _variables_of(self, code: CodeType, namespace: Namespace) -> dict[str, Any]:
        attributes = names_in(code)
        names = (name for name in global_names(code) if name not in _place_of(namespace))
        return {n: self._variable(namespace, n, attributes) for n in names if n in namespace}

    def _variable(self, namespace: Namespace, name: str, attributes: Collection[str]) -> Any:
        """Return what to store for a global variable, given the `attributes` the code uses."""
        value = namespace[name]
        if isinstance(value, ModuleType):
            if not self._is_users(value.__name__):
                return value
            used = sorted(vars(value).keys() & attributes)
            members = {n: self._variable(vars(value), n, set(attributes) - {n}) for n in used}
            return _call(text_loading.module_with, value.__name__, members)
        key = id(namespace), name
        if key not in self._variables:
            # The first assignment breaks import cycles.
            self._variables[key] = _call(text_loading.current, namespace["__name__"], name)
            self._variables[key] = self._substitute(namespace, name)
        return self._variables[key]

    def _substitute(self, namespace: Namespace, name: str) -> Any:
        value = namespace[name]
        module = namespace["__name__"]
        is_deployed = self._application.owns(module)
        reference = _call(text_loading.current, module, name)
        bindings = count_bindings(namespace, name)
        if bindings > 1 and is_deployed:
            return reference
        if bindings <= 1 and (origin := imported_from(namespace, name)):
            home, member = origin
            if self._is_users(home.__name__) and member in vars(home):
                return self._variable(vars(home), member, ())
            return _call(text_loading.current, home.__name__, member)
        if isinstance(value, type):
            return reference if is_deployed and key_of(value) != (module, name) else value
        if self._has_text(value) and not (is_deployed and _is_stateful_or_aliased(value, name)):
            return self._root(value)
        is_registry = is_deployed and isinstance(value, list | dict | set) and not value
        if bindings == 1 and not is_registry and (formula := formula_of(namespace, name)):
            return self._formula(formula, namespace)
        if is_deployed:
            return reference
        if self._has_text(unwrap(value)):
            return self._root(value)
        if id(value) in self._homes:
            return self._variable(*self._homes[id(value)], ())
        if type(value).__module__.startswith("paxos_ray."):  # a handle
            return value
        raise ValueError(
            f"it uses `{name}` of the module {module}, which the hosts do not import. Move that "
            "variable into the application. To store its value, bind it with functools.partial"
        )


class _PartReader(ActorCodeReader):
    deep_classes = False

    def __init__(self, part_for: Callable[[Any], _Part | None]) -> None:
        super().__init__()
        self._part_for = part_for

    def _parts(self, value: Any) -> bytes:
        part = self._part_for(value)
        return super()._parts(value) if part is None else self.of(part.identity)


def _call(function: Any, *arguments: Any) -> _Part:
    return _Part((function, arguments), (function.__name__, *arguments))


def _place_of(namespace: Namespace) -> Namespace:
    """Return the variables that locate a module, for relative imports and loggers.

    Digests exclude them so that a migration can be moved.
    """
    return {name: namespace.get(name) for name in ("__name__", "__package__")}


def _definition(function: FunctionType) -> Definition:
    code = function.__code__
    # An import hook, such as pytest's, compiles other code than the file has.
    is_rewritten = type(function.__globals__.get("__loader__")) is not SourceFileLoader
    if definition := definition_of(code) or (is_rewritten and located(code)):
        return definition
    if syntax_of(code.co_filename).body:
        raise ValueError(
            f"{code.co_filename} has changed since this program imported {function.__qualname__}. "
            "Restart the program"
        )
    raise ValueError(f"the source of {function.__qualname__} is not in any file: define it in one")


def _is_stateful_or_aliased(function: FunctionType, name: str) -> bool:
    """Return whether the function in a variable has state or was made or chosen by other code."""
    code = function.__code__
    has_state = function.__closure__ or vars(function) or assignments(code).globals
    return bool(has_state) or code.co_qualname != name


def _is_literal(namespace: Namespace, name: str) -> bool:
    formula = formula_of(namespace, name)
    return formula is not None and not global_names(compile(formula, NO_FILE, "eval"))


def _structure(node: Any) -> str:
    """Dump a node like `ast.dump`, but consistently across Python versions.

    Omits empty fields and strings, which vary between versions.
    """
    if isinstance(node, list):
        return f"[{','.join(map(_structure, node))}]"
    if isinstance(node, ast.JoinedStr):
        return "f" + _structure([each for each in node.values if getattr(each, "value", 0) != ""])
    if not isinstance(node, ast.AST):
        return ascii(node)
    fields = (f"{k}={_structure(v)}" for k, v in ast.iter_fields(node) if v not in (None, []))
    return f"{type(node).__name__}({','.join(fields)})"


def imported_from(namespace: Namespace, name: str) -> tuple[ModuleType, str] | None:
    """Return the module that a variable was imported from, and its name there."""
    for node in _top_level(_syntax(namespace)):
        for alias in node.names if isinstance(node, ast.ImportFrom) else ():
            if (alias.asname or alias.name) in (name, "*"):
                assert isinstance(node, ast.ImportFrom)
                member = name if alias.name == "*" else alias.name
                relative = "." * node.level + (node.module or "")
                with suppress(ImportError, KeyError, AttributeError):  # this import has not run
                    module = sys.modules[resolve_name(relative, namespace.get("__package__"))]
                    if getattr(module, member) is namespace[name]:
                        return module, member
    return None


def count_bindings(namespace: Namespace, name: str) -> int:
    """Count the places where a module defines, imports or visibly modifies a variable."""
    tree = _syntax(namespace)
    count = sum(isinstance(node, ast.Global) and name in node.names for node in ast.walk(tree))
    imports = set()
    for node in _top_level(tree):
        match node:
            case (
                ast.Name(bound, ast.Store())
                | ast.FunctionDef(bound)
                | ast.AsyncFunctionDef(bound)
                | ast.Subscript(ast.Name(bound), ctx=ast.Store())
            ):
                count += bound == name
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(bound)))):
                count += bound == name and isinstance(namespace[name], list | dict | set)
            case ast.ImportFrom(module, aliases):
                imports |= {(module, a.name) for a in aliases if (a.asname or a.name) == name}
    return count + len(imports)


def formula_of(namespace: Namespace, name: str) -> str | None:
    """Return the expression assigned to a variable, if it is safe to reevaluate.

    The expression must produce an equal value and call nothing that could have side effects.
    """
    if (value := assigned_to(namespace, name)) is not None:
        text = ast.unparse(value)
        with suppress(Exception):  # comparing user values can raise anything
            is_plain = all(_is_plain(each, namespace) for each in ast.walk(value))
            if is_plain and eval(text, dict(namespace)) == namespace[name]:
                return text
    return None


def assigned_to(namespace: Namespace, name: str) -> ast.expr | None:
    """Return the first expression that a module assigns to a variable."""
    for node in _top_level(_syntax(namespace)):
        for target, value in _assignments(node):
            if isinstance(target, ast.Name) and target.id == name:
                return value
    return None


def _assignments(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    match node:
        case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
            yield from zip(targets, values, strict=False)
        case ast.Assign(targets, value):
            yield from ((target, value) for target in targets)
        case ast.AnnAssign(target, value=ast.expr() as value):
            yield target, value


def _is_plain(node: ast.AST, namespace: Namespace) -> bool:
    if not isinstance(node, ast.Call):
        return getattr(node, "attr", getattr(node, "id", "")) != "argv"  # differs on a host
    if isinstance(node.func, ast.Attribute) and node.func.attr in _PLAIN_METHODS:
        return True
    if any(isinstance(each, ast.Call) for each in ast.walk(node.func)):
        return False
    called = eval(ast.unparse(node.func), dict(namespace))
    if not isinstance(called, type):
        return called in _PLAIN_FUNCTIONS
    if is_dataclass(called):
        return bool(node.args or node.keywords) and not hasattr(called, "__post_init__")
    return called.__module__.partition(".")[0] in _VALUE_MODULES or issubclass(called, Enum | tuple)


def _syntax(namespace: Namespace) -> ast.Module:
    return syntax_of(namespace.get("__file__") or "")


def _top_level(parent: ast.AST) -> Iterator[ast.AST]:
    for node in ast.iter_child_nodes(parent):
        yield node
        if not isinstance(node, Definition | ast.ClassDef | ast.comprehension):
            yield from _top_level(node)
