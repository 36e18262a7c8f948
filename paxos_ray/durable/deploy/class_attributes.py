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

from paxos_ray.durable.code.class_survey import Survey, methods_in, survey_of
from paxos_ray.durable.code.shared_values import REMEDY, unshared_attributes
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.pickling.function_text import definition_of
from paxos_ray.machines.pickling.layouts import layout_of

_COLLECTIONS: Final = list, dict, set, deque, bytearray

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
    own = _instance_attributes(survey)
    for owner in survey.classes:
        is_actor = owner in cls.__mro__
        for method in _instance_methods(owner):
            body = _Body(survey, cls if is_actor else owner, method, own, is_actor)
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


def _instance_attributes(survey: Survey) -> set[str]:
    """Return the names that any code may set on an instance, which hides the class's value."""
    names = {field for cls in survey.classes for field in layout_of(cls).fields}
    for function in survey.functions:
        nodes = _nodes_of(function)
        augmented = [node.target for node in nodes if isinstance(node, ast.AugAssign)]
        for node in nodes:
            match node:
                case ast.Attribute(ast.Name(), name, ast.Store()) if node not in augmented:
                    names.add(name)
                case ast.Constant(str(name)):  # as in `setattr(self, "articles", [])`
                    if {"setattr", "__setattr__", "__dict__"} & set(function.__code__.co_names):
                        names.add(name)
    return names


def _nodes_of(function: FunctionType) -> list[ast.AST]:
    tree = definition_of(function.__code__)
    return list(ast.walk(tree)) if tree else []


class _Body:
    """A method that runs on instances of `cls`.

    Other classes than the actor's may register their instances during an import, so for them only
    changes through `self` count.
    """

    def __init__(
        self, survey: Survey, cls: type, method: FunctionType, own: set[str], is_actor: bool
    ) -> None:
        self._survey = survey
        self._cls = cls
        self._method = method
        self._own = own
        self._is_actor = is_actor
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
                return ("", []) if name in self._own else self._attribute(self._cls, name)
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
