"""Rejects a workflow in which a statement creates a step and discards it.

The check reads the source of the workflows and of the user's functions that they name. It follows a
name only if the source leaves no doubt about its value. `UnawaitedSteps` catches the remaining
statements when they run.
"""

import ast
import inspect
import sys
from collections import Counter
from collections.abc import Iterator
from types import FunctionType
from typing import Any

from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.workflows.api import StepCaller
from paxos_ray.durable.workflows.diagnostics.unawaited_steps import AWAIT_ADVICE
from paxos_ray.machines.classes.decorators import is_workflow
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.digests.structural_digest import cell_content
from paxos_ray.machines.user_code.function_text import definition_of
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module


def refuse_bare_steps(cls: type) -> None:
    """Raise `InvalidClass` if a workflow discards a step, or a helper's coroutine."""
    workflows = map(inspect.unwrap, filter(is_workflow, functions_of(cls).values()))
    functions = [each for each in workflows if type(each) is FunctionType]
    with including_package_of(cls):
        for function in functions:  # the list grows
            body = _Body(cls, function)
            for call in body.bare_calls():
                if body.needs_await(call):
                    where = f"{function.__code__.co_filename}:{call.lineno}"
                    raise InvalidClass(
                        f"{function.__qualname__} never awaits `{ast.unparse(call.func)}(...)` at "
                        f"{where}, so it would not run. {AWAIT_ADVICE}. If open runs have passed "
                        "that line, await it only under `if context().patched(name):`"
                    )
            functions += [each for each in body.helpers() if each not in functions]


class _Body:
    """The syntax of a function that `cls` uses, which is empty if it has no source."""

    def __init__(self, cls: type, function: FunctionType) -> None:
        self._cls = cls
        self._function = function
        tree = definition_of(function.__code__)
        self._nodes = list(ast.walk(tree))[1:] if tree else []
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
        return inspect.iscoroutinefunction(callee) or _Body(self._cls, callee).returns_step()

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
                function = self._function
                cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
                cell = dict(cells).get(name)
                return function.__globals__.get(name) if cell is None else cell_content(cell)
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
