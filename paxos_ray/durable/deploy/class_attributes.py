"""Rejects a class whose methods evidently change a class attribute.

The check reads the source of the instance methods. It reports only the statements that leave no
doubt, and `ClassGuard` catches the remaining changes when they happen.
"""

import ast
from collections import deque
from collections.abc import Iterator
from inspect import getattr_static
from types import FunctionType
from typing import Any, Final

from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.bytecode import methods_in, nested_code
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.checks.constant_finder import is_data
from paxos_ray.machines.user_code.checks.shared_values import REMEDY, unshared_attributes
from paxos_ray.machines.user_code.function_text import definition_of
from paxos_ray.machines.user_code.layouts import layout_of

_COLLECTIONS: Final = list, dict, set, deque, bytearray

_SETTERS: Final = frozenset(("setattr", "__setattr__", "__dict__", "vars"))

_MUTATORS: Final = frozenset(
    (
        *("add", "append", "appendleft", "clear", "difference_update", "discard", "extend"),
        *("extendleft", "insert", "intersection_update", "move_to_end", "pop", "popitem"),
        *("popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"),
        "symmetric_difference_update",
    )
)


def refuse_changed_class_attributes(cls: type) -> None:
    """Raise `InvalidClass` if a method of `cls`, or of a class that it uses, changes one."""
    survey = survey_of(cls)
    for owner in survey.classes:
        runs_on = cls if owner in cls.__mro__ else owner
        bases = [base for base in runs_on.__mro__ if base in survey.classes]
        data = {name for base in bases for name in vars(base).copy() if is_data(base, name)}
        for method in _instance_methods(owner):
            if all(data.isdisjoint(code.co_names) for code in nested_code(method.__code__)):
                continue  # reading the source takes much longer
            body = _Body(survey, runs_on, method)
            for node in body.nodes:
                if name := body.changed_by(node):
                    where = f"{method.__code__.co_filename}:{getattr(node, 'lineno', 0)}"
                    raise InvalidClass(
                        f"{method.__qualname__} changes the class attribute `{name}` at {where}: "
                        f"{REMEDY}"
                    )


def _instance_methods(cls: type) -> list[FunctionType]:
    """Return the methods that need an instance. The others may run only during an import."""
    if issubclass(cls, type):
        return []
    return [
        method
        for method in methods_in(cls)
        if method.__code__.co_argcount
        and not isinstance(vars(cls).get(method.__name__), classmethod | staticmethod)
    ]


def _may_be_hidden(survey: Survey, cls: type, name: str) -> bool:
    """Return whether any code may set an attribute on an instance, which hides the class's."""
    if name in layout_of(cls).fields:
        return True
    for base in cls.__mro__:
        if base not in survey.classes:
            if name in vars(base).get("__static_attributes__", ()):
                return True
        elif any(_SETTERS.intersection(each.__code__.co_names) for each in methods_in(base)):
            return True
    for function in survey.functions:
        if any(name in code.co_names for code in nested_code(function.__code__)):
            nodes = _nodes_of(function)
            augmented = [node.target for node in nodes if isinstance(node, ast.AugAssign)]
            for node in nodes:
                match node:
                    case ast.Attribute(ast.Name(), target, ast.Store()) if target == name:
                        if node not in augmented:
                            return True
    return False


def _nodes_of(function: FunctionType) -> list[ast.AST]:
    tree = definition_of(function.__code__)
    return list(ast.walk(tree)) if tree else []


class _Body:
    """A method that runs on instances of `cls`.

    Other classes than the actor's may register their instances during an import, so for them only
    changes through `self` count.
    """

    def __init__(self, survey: Survey, cls: type, method: FunctionType) -> None:
        self._survey = survey
        self._cls = cls
        self._method = method
        self._is_actor = cls is survey.cls
        self._self = method.__code__.co_varnames[0]
        self.nodes = _nodes_of(method)
        names = [node.arg for node in self.nodes if isinstance(node, ast.arg)]
        names += [n.id for n in self.nodes if isinstance(n, ast.Name) and type(n.ctx) is ast.Store]
        if names.count(self._self) > 1:  # the name also means something else
            self.nodes = []

    def changed_by(self, node: ast.AST) -> str:
        """Return the qualified name of the class attribute that a node changes, or ""."""
        match node:
            case ast.Call(ast.Attribute(target, method)) if method in _MUTATORS:
                return self._holder_of(target, _COLLECTIONS)
            case ast.Subscript(target, _, ast.Store() | ast.Del()) | ast.AugAssign(target):
                return self._holder_of(target, _COLLECTIONS)
            case ast.Call(ast.Name("next"), [target, *_]):
                return self._holder_of(target, (Iterator,))
            case ast.Attribute(owner, _, ast.Store() | ast.Del()) if not self._is_self(owner):
                return self._holder_of(node, (object,))
        return ""

    def _holder_of(self, node: ast.AST, kinds: tuple[type, ...]) -> str:
        """Return the class attribute that is, or contains, a node's value of one of `kinds`."""
        name, values = self._values_of(node)
        return name if values and all(isinstance(each, kinds) for each in values) else ""

    def _values_of(self, node: ast.AST) -> tuple[str, list[Any]]:
        match node:
            case ast.Subscript(container):
                name, values = self._values_of(container)
                parts = (
                    each.values() if type(each) is dict else each
                    for each in values
                    if type(each) in (dict, list)
                )
                return name, [item for part in parts for item in part]
            case ast.Attribute(owner, name) if self._is_self(owner):
                label, values = self._attribute(self._cls, name)
                if values and not _may_be_hidden(self._survey, self._cls, name):
                    return label, values
            case ast.Attribute(owner, name) if self._is_actor and (cls := self._class_in(owner)):
                return self._attribute(cls, name)
        return "", []

    def _attribute(self, cls: type, name: str) -> tuple[str, list[Any]]:
        owner = next((base for base in cls.__mro__ if name in vars(base)), object)
        if owner not in self._survey.classes or name not in unshared_attributes(
            owner, self._survey
        ):
            return "", []
        return f"{owner.__qualname__}.{name}", [getattr_static(owner, name)]

    def _is_self(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Name) and node.id == self._self

    def _class_in(self, node: ast.AST) -> type | None:
        match node:
            case ast.Attribute(owner, "__class__") | ast.Call(ast.Name("type"), [owner]):
                return self._cls if self._is_self(owner) else None
            case ast.Name(name) if name not in self._method.__code__.co_varnames:
                return next((base for base in self._cls.__mro__ if base.__name__ == name), None)
        return None
