"""Finds the modules whose state another module may change, or that already hold its code.

An earlier version must not register its handlers, routes or tables with the program's live objects:
new runs would get old code, or the import would fail on a duplicate. This module analyzes the
statements that run on import and the application functions they call. It errs on the side of
reporting a change, which only costs the earlier version a separate copy of that module.

The same applies to statements that pass the version's code elsewhere later, such as in a step.
A stored version may put data into a live module at run time, but not its code.
"""

import ast
import datetime as dt
import gc
import logging
import re
import sys
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator
from enum import Enum
from inspect import getattr_static
from itertools import chain
from numbers import Number
from pathlib import PurePath
from types import FrameType, FunctionType, ModuleType, NoneType
from typing import Any, Final, NamedTuple, TypeVar

from paxos_ray.machines.user_code.applications import with_ordinary_names
from paxos_ray.machines.user_code.imports.module_names import ModuleNames, Name, path_of

_STATELESS: Final = (
    *(str, bytes, Number, tuple, frozenset, NoneType, Enum, PurePath, re.Pattern, TypeVar),
    *(dt.date, dt.timedelta, dt.tzinfo, FunctionType),
    logging.Logger,  # all versions get the same loggers anyway
)
_READ_METHODS: Final = frozenset(("get", "keys", "values", "items", "copy"))
_CONSTRUCTORS: Final = frozenset(("__new__", "__init__", "__post_init__"))
_WITHOUT_REGISTRY: Final = frozenset(
    ("builtins", "abc", "enum", "typing", "typing_extensions", "pydantic", "pydantic_settings")
)
"""The packages whose base classes and metaclasses keep no record of their subclasses."""

_UNKNOWN: Final = object()
_FUNCTIONS: Final = ast.FunctionDef, ast.AsyncFunctionDef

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


def modules_changed_by(module: str, nodes: Iterable[ast.AST], modules: ModuleNames) -> set[str]:
    """Return the application's other modules whose state these `nodes` of `module` may change."""
    search = _Search(modules)
    search.pending += ((module, node) for node in nodes)
    search.run()
    return search.changed - {module}


class _Search:
    def __init__(self, modules: ModuleNames) -> None:
        self._modules = modules
        self.pending: list[tuple[str, ast.AST]] = []
        self.changed: set[str] = set()
        self._constructed: set[ast.ClassDef] = set()
        self._changed_variables: set[Name] = set()

    def run(self) -> None:
        seen = set()
        while self.pending:
            module, node = self.pending.pop()
            if node not in seen:
                seen.add(node)
                self._visit(module, node)
                self.pending += ((module, child) for child in _evaluated_children(node))

    def _visit(self, module: str, node: ast.AST) -> None:
        match node:
            case ast.Global():
                self.changed.add(module)
            case (
                ast.Attribute(value=target, ctx=ast.Store() | ast.Del())
                | ast.Subscript(value=target, ctx=ast.Store() | ast.Del())
            ):
                self._pass_result_on(module, target)
                for name in self._origins(module, target):
                    self._note_change(name)
            case ast.AugAssign(target=target):
                self._pass_on(module, [target])
            case ast.Call():
                self._call(module, node.func)
                self._pass_on(module, [*node.args, *(keyword.value for keyword in node.keywords)])
            case ast.ClassDef():
                self._subclass(module, [*node.bases, *(keyword.value for keyword in node.keywords)])
        for decorator in getattr(node, "decorator_list", ()):
            self._call(module, decorator)

    def _origins(self, module: str, node: ast.AST) -> Iterator[Name]:
        """Yield the modules, or the global variables, that an expression may refer to."""
        while not path_of(node) and isinstance(node, ast.Attribute | ast.Subscript):
            node = node.value
        path = path_of(node)
        for name in self._modules.follow(Name(module, path)) if path else ():
            if name.module not in self._modules.texts:
                continue
            if not name.path or self._is_defined(name.module, name.path[0]):
                yield name

    def _is_defined(self, module: str, variable: str) -> bool:
        if variable not in self._modules.scope(module).variables:
            return False
        is_local = module in sys.modules and variable not in vars(sys.modules[module])
        return not is_local or variable in self._modules.scope(module).functions

    def _call(self, module: str, callee: ast.AST) -> None:
        if isinstance(callee, ast.Attribute) and callee.attr in _READ_METHODS:
            return
        if isinstance(callee, ast.Attribute):
            self._pass_result_on(module, callee.value)
        for name in self._origins(module, callee):
            definitions = self._definitions(name)
            for definition in definitions:
                self.pending += ((name.module, node) for node in _run_by_call(definition))
                if isinstance(definition, ast.ClassDef) and definition not in self._constructed:
                    self._constructed.add(definition)
                    for base in definition.bases:
                        self._call(name.module, base)
            receiver = Name(name.module, name.path[:-1])
            is_stateless = issubclass(type(_live_value(receiver)), _STATELESS)
            # A function can have registration methods, as with `singledispatch`.
            if not definitions and (not is_stateless or callable(_live_value(receiver))):
                self._note_change(name)

    def _definitions(self, name: Name) -> list[ast.AST]:
        kinds = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
        nodes = self._modules.scope(name.module).nodes
        return [node for node in nodes if isinstance(node, kinds) and (node.name,) == name.path]

    def _note_change(self, name: Name) -> None:
        """Record a change to a variable, whose value may have come from another module."""
        variable = Name(name.module, name.path[:1])
        if variable in self._changed_variables:
            return
        self._changed_variables.add(variable)
        self.changed.add(name.module)
        for node in self._modules.scope(name.module).nodes if name.path else ():
            match node:
                case ast.Assign([ast.Name(id)], value) | ast.AnnAssign(ast.Name(id), value=value):
                    if id == name.path[0] and value is not None:
                        self._pass_on(name.module, [value])
                        self._pass_result_on(name.module, value)

    def _pass_result_on(self, module: str, call: ast.AST) -> None:
        """Record the global variables that a call may return, as in `get_registry().add(…)`."""
        for name in self._origins(module, call.func) if isinstance(call, ast.Call) else ():
            for node in chain.from_iterable(map(ast.walk, self._definitions(name))):
                if isinstance(node, ast.Return) and node.value is not None:
                    self._pass_on(name.module, [node.value])

    def _pass_on(self, module: str, values: Iterable[ast.AST]) -> None:
        """Record values that are passed to other code, which may modify them."""
        for node in values:
            for name in self._origins(module, node):
                value = _live_value(name)
                if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant):
                    value = value.get(node.slice.value) if type(value) is dict else value
                if not issubclass(type(value), _STATELESS) and not _is_plain_class(value):
                    self._note_change(name)

    def _subclass(self, module: str, bases: Iterable[ast.AST]) -> None:
        for node in bases:
            for name in self._origins(module, node):
                lists_subclasses = b"__subclasses__" in self._modules.texts[name.module]
                if lists_subclasses or not _is_plain_class(_live_value(name)):
                    self._note_change(name)
                    for definition in self._definitions(name):  # the registry may be in its bases
                        self.pending.append((name.module, definition))
                        self.pending += ((name.module, n) for n in _function_bodies(definition))


def _evaluated_children(node: ast.AST) -> Iterable[ast.AST]:
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            return [*node.decorator_list, node.args]
        case ast.Lambda():
            return [node.args]
        case ast.If(test=ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")])):
            return node.orelse
    return ast.iter_child_nodes(node)


def _run_by_call(definition: ast.AST) -> Iterator[ast.AST]:
    if isinstance(definition, ast.ClassDef):
        methods = {node.name: node for node in definition.body if isinstance(node, ast.FunctionDef)}
        pending = list(_CONSTRUCTORS)
        while pending:
            if method := methods.pop(pending.pop(), None):
                yield from _function_bodies(method)
                pending += (n.attr for n in ast.walk(method) if isinstance(n, ast.Attribute))
    else:
        yield from _function_bodies(definition)


def _function_bodies(definition: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements in a definition's function bodies.

    Includes inner functions, since a decorator with arguments does its work in one.
    """
    for node in ast.walk(definition):
        if isinstance(node, ast.FunctionDef):
            yield from node.body


def _live_value(name: Name) -> object:
    """Look a name up in the program's modules, without running properties or lazy proxies."""
    value: object = sys.modules.get(name.module, _UNKNOWN)
    for attribute in name.path:
        value = getattr_static(value, attribute, _UNKNOWN)
    return value


def _is_plain_class(value: object) -> bool:
    """Return whether a value is a class with no hook that could register its subclasses."""
    if not issubclass(type(value), type) or not isinstance(value, type) or issubclass(value, type):
        return False
    hooks = [type(value), *(base for base in value.__mro__ if "__init_subclass__" in vars(base))]
    return all(hook.__module__.partition(".")[0] in _WITHOUT_REGISTRY for hook in hooks)


class PassedCode:
    """Recognizes expressions that refer to code in the `reimported` modules."""

    def __init__(self, modules: ModuleNames, reimported: Collection[str]) -> None:
        self._modules = modules
        self._bindings: defaultdict[Name, list[ast.AST]] = defaultdict(list)
        for module in reimported:
            for path, node in _bindings_in(modules.scope(module).nodes):
                self._bindings[Name(module, path)].append(node)

    def receivers(self, module: str) -> Iterator[ast.AST]:
        """Yield the calls, assignments and definitions through which a module passes on code."""
        for node in self._modules.scope(module).nodes:
            match node:
                case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                    yield node  # for its decorators and base classes
                case (
                    ast.Assign(value=value)
                    | ast.AnnAssign(value=value)
                    | ast.AugAssign(value=value)
                ):
                    if value is not None and self._is_code(module, value, set()):
                        yield from node.targets if isinstance(node, ast.Assign) else [node]
                case ast.Call():
                    arguments = [*node.args, *(keyword.value for keyword in node.keywords)]
                    is_code = [self._is_code(module, argument, set()) for argument in arguments]
                    if any(is_code):
                        yield ast.Call(node.func, [], [])
                        if not is_code[0]:  # as in `step(register, handler)`
                            yield ast.Call(arguments[0], [], [])

    def _is_code(self, module: str, node: ast.AST, seen: set[ast.AST]) -> bool:
        if node in seen:
            return False
        seen.add(node)
        match node:
            case ast.Lambda() | ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                return True
            case ast.Call() if path_of(node.func)[-1:] != ("partial",):
                return any(_has_behavior(value) for _, value in self._values(module, node.func))
            case ast.Call() | ast.List() | ast.Tuple() | ast.Set() | ast.Dict() | ast.Starred():
                return any(self._is_code(module, part, seen) for part in ast.iter_child_nodes(node))
        return any(self._is_code(owner, value, seen) for owner, value in self._values(module, node))

    def _values(self, module: str, node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
        for name in self._modules.follow(Name(module, path_of(node))):
            yield from ((name.module, value) for value in self._bindings.get(name, ()))


def _bindings_in(nodes: list[ast.AST]) -> Iterator[tuple[tuple[str, ...], ast.AST]]:
    """Yield each name with its definition or value, regardless of scope."""
    members = {member for node in nodes if isinstance(node, ast.ClassDef) for member in node.body}
    for node in nodes:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() if node in members:
                if not node.decorator_list:  # a property is data
                    yield ("self", node.name), node
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield (node.name,), node
            case ast.Assign([ast.Name(name)], value) | ast.For(ast.Name(name), value):
                yield (name,), value


def _has_behavior(node: ast.AST) -> bool:
    return isinstance(node, ast.ClassDef) and any(
        isinstance(member, _FUNCTIONS) and not member.decorator_list and _is_behavior(member.name)
        for member in node.body
    )


class HeldCode(NamedTuple):
    """A `variable` refers to the function or class called `name` in `module`, or to an instance."""

    variable: str
    module: str
    name: str


def code_held_by(
    holder: str, modules: Collection[str], ignored: Collection[str]
) -> Iterator[HeldCode]:
    """Yield one example for each variable of `holder` with code from any version of `modules`.

    This looks at the objects themselves, such as a registry's handlers, so it does not matter how
    they got there. It follows the garbage collector's references, which triggers no properties or
    lazy proxies and is safe while other threads modify the objects.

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


def _is_behavior(method: str) -> bool:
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
            if any(type(member) is FunctionType and _is_behavior(name) for name, member in members):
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
