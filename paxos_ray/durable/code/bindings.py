"""Determines from a module's source where a global variable comes from."""

import ast
import logging
import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum
from importlib.util import resolve_name
from types import ModuleType
from typing import Any, Final

from paxos_ray.machines.pickling.function_text import Definition, syntax_of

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
