"""Rejects a class that evidently changes a class attribute, discards a step or hides a method."""

import ast
import inspect
import sys
from collections import Counter, deque
from collections.abc import Container, Iterator
from inspect import getattr_static
from types import FunctionType
from typing import Any, Final

from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.handles import ActorHandle
from paxos_ray.durable.workflows.api import StepCaller
from paxos_ray.durable.workflows.diagnostics.unawaited_steps import AWAIT_ADVICE
from paxos_ray.machines.classes.decorators import is_workflow
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.bytecode import closure_of, methods_in, names_in
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.checks.constant_finder import is_data
from paxos_ray.machines.user_code.checks.shared_values import REMEDY, unshared_attributes
from paxos_ray.machines.user_code.digests.structural_digest import cell_content
from paxos_ray.machines.user_code.function_text import definition_of
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module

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
    """Raise `InvalidClass` if a method of `cls`, or of a class that it uses, changes one.

    The check reads the source of the instance methods. It reports only the statements that leave no
    doubt, and `ClassGuard` catches the remaining changes when they happen.
    """
    survey = survey_of(cls)
    for owner in survey.classes:
        runs_on = cls if owner in cls.__mro__ else owner
        bases = [base for base in runs_on.__mro__ if base in survey.classes]
        data = {name for base in bases for name in vars(base).copy() if is_data(base, name)}
        for method in _instance_methods(owner):
            if data.isdisjoint(names_in(method.__code__)):
                continue  # reading the source takes much longer
            body = _MethodBody(survey, runs_on, method)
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
        if name in names_in(function.__code__):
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


class _MethodBody:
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
        survey = self._survey
        if owner not in survey.classes or name not in unshared_attributes(owner, survey):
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


def refuse_bare_steps(cls: type) -> None:
    """Raise `InvalidClass` if a workflow discards a step, or a helper's coroutine.

    The check reads the source of the workflows and of the user's functions that they name. It
    follows a name only if the source leaves no doubt about its value. `UnawaitedSteps` catches the
    remaining statements when they run.
    """
    workflows = map(inspect.unwrap, filter(is_workflow, functions_of(cls).values()))
    functions = [each for each in workflows if type(each) is FunctionType]
    with including_package_of(cls):
        for function in functions:  # the list grows
            body = _WorkflowBody(cls, function)
            for call in body.bare_calls():
                if body.needs_await(call):
                    where = f"{function.__code__.co_filename}:{call.lineno}"
                    raise InvalidClass(
                        f"{function.__qualname__} never awaits `{ast.unparse(call.func)}(...)` at "
                        f"{where}, so it would not run. {AWAIT_ADVICE}. If open runs have passed "
                        "that line, await it only under `if context().patched(name):`"
                    )
            functions += [each for each in body.helpers() if each not in functions]


class _WorkflowBody:
    """The syntax of a function that `cls` uses, which is empty if it has no source."""

    def __init__(self, cls: type, function: FunctionType) -> None:
        self._cls = cls
        self._function = function
        self._nodes = _nodes_of(function)[1:]
        self._bindings = Counter(name for node in self._nodes for name in _names_bound_by(node))
        self._values: dict[str, Any] = {}
        code = function.__code__
        if code.co_argcount and function in _methods_of(cls):
            self._values[code.co_varnames[0]] = cls
        for node in self._nodes:
            self._bind(node)

    def bare_calls(self) -> Iterator[ast.Call]:
        """Yield the calls that are whole statements."""
        for node in self._nodes:
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
                yield node.value

    def needs_await(self, call: ast.Call) -> bool:
        """Return whether a call returns a step, or the coroutine of a user's function."""
        callee = self._value_of(call.func)
        if not _is_user_function(callee):
            return type(callee) is StepCaller
        return (
            inspect.iscoroutinefunction(callee) or _WorkflowBody(self._cls, callee).returns_step()
        )

    def returns_step(self) -> bool:
        """Return whether the function has `return` statements, and all of them return a step."""
        if any(isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in self._nodes):
            return False  # the statements may belong to an inner function
        values = [node.value for node in self._nodes if isinstance(node, ast.Return)]
        return bool(values) and all(
            isinstance(value, ast.Call) and type(self._value_of(value.func)) is StepCaller
            for value in values
        )

    def helpers(self) -> list[FunctionType]:
        """Return the user's functions that this one calls."""
        callees = (self._value_of(node.func) for node in self._nodes if isinstance(node, ast.Call))
        functions = (inspect.unwrap(each) for each in callees if type(each) is FunctionType)
        return list(dict.fromkeys(filter(_is_user_function, functions)))

    def _bind(self, node: ast.AST) -> None:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                self._values[name] = self._value_of(value)
            case ast.Import(aliases):
                for alias in aliases:
                    (name,) = _names_bound_by(alias)
                    self._values[name] = sys.modules.get(alias.name if alias.asname else name)
            case ast.ImportFrom(str(module), aliases, 0):
                for alias in aliases:
                    value = _attribute(sys.modules.get(module), alias.name)
                    self._values[alias.asname or alias.name] = value

    def _value_of(self, node: ast.AST | None) -> Any:
        """Return an expression's value, or None if it is unknown. `self` stands for its class."""
        match node:
            case ast.Name(name) if name in self._bindings:
                return self._values.get(name) if self._bindings[name] == 1 else None
            case ast.Name(name):
                cell = closure_of(self._function).get(name)
                return self._function.__globals__.get(name) if cell is None else cell_content(cell)
            case ast.Attribute(owner, name):
                return _attribute(self._value_of(owner), name)
            case ast.Call(ast.Attribute(owner, "options")):
                value = self._value_of(owner)
                return value if type(value) is StepCaller else None
        return None


def _names_bound_by(node: ast.AST) -> list[str]:
    match node:
        case ast.Name(name, ast.Store()) | ast.arg(name):
            return [name]
        case ast.alias(name, alias):
            return [alias or name.partition(".")[0]]
    defined = getattr(node, "name", None)  # by `def`, `class`, `except` or a pattern
    return [defined] if isinstance(defined, str) else []


def _attribute(owner: Any, name: str) -> Any:
    """Look up an attribute without running the user's code."""
    if owner is sys.modules["paxos_ray"]:  # it imports its names on demand
        return getattr(owner, name, None)
    value = inspect.getattr_static(owner, name, None)
    return value.__func__ if type(value) in (staticmethod, classmethod) else value


def _methods_of(cls: type) -> list[Any]:
    return [inspect.unwrap(function) for function in functions_of(cls).values()]


def _is_user_function(value: Any) -> bool:
    return type(value) is FunctionType and is_user_module(value.__module__)


def refuse_hidden_methods(cls: type, deployed: Container[str]) -> None:
    """Raise `InvalidClass` if the handle hides a public method that is not already `deployed`.

    Rejects a method that callers could not reach, because its handle has a member of that name.

    A deployed one may have messages, timers and open runs, which a new name would strand.
    """
    for name in functions_of(cls):
        if name[0] != "_" and name in dir(ActorHandle) and name not in deployed:
            raise InvalidClass(
                f"{cls.__qualname__}.{name} cannot be called as `actor.{name}(…)`, because actor "
                f"handles have their own `{name}`. Rename the method"
            )
