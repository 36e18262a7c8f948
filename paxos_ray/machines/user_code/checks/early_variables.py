"""Finds environment variables that a module reads at import time.

Hosts do not import the deployed modules. They receive the values from the deploying program
instead, so `URL = os.getenv("DATABASE")` does not see a variable set in a `runtime_env`.
"""

import ast
import inspect
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import chain
from types import FunctionType, ModuleType

from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.bytecode import global_names, names_in
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.user_modules import is_user_module


def refuse_early_variables(cls: type, variables: Collection[str]) -> None:
    """Raise `InvalidClass` if the class's pickle has a value that was read from `variables`."""
    if not variables:
        return
    survey = survey_of(cls)
    code: list[type | FunctionType] = [*survey.classes, *survey.functions]
    owners = {(each.__module__, each.__qualname__) for each in code}
    for module, name, variable in _early_reads(variables):
        if (module, name.rpartition(".")[0]) in owners or any(
            _refers_to(function, sys.modules[module], name) for function in survey.functions
        ):
            raise InvalidClass(
                f"`{module}.{name}` reads the env file's variable {variable} at import time, so "
                "the island would store this program's value with the code. Read the variable in "
                "a method, or deploy with source=True"
            )


def early_variable_warnings(survey: Survey, variables: Collection[str]) -> Iterator[str]:
    """Yield a warning for each used constant that was set from one of the hosts' `variables`."""
    if not variables:
        return
    used = {name for function in survey.functions for name in names_in(function.__code__)}
    for module, name, variable in _early_reads(variables):
        if name.rpartition(".")[2] in used:
            yield (
                f"`{module}.{name}` reads the variable {variable} at import time, so it has this "
                "program's value instead of the one in the hosts' runtime_env, and is stored with "
                "the code. Read the variable in a method"
            )


def _refers_to(function: FunctionType, module: ModuleType, name: str) -> bool:
    """Return whether a function uses a module's global, or the module, which is pickled whole."""
    if name not in vars(module):
        return False
    scope = function.__globals__
    used = {each: scope[each] for each in global_names(function.__code__) if each in scope}
    is_named = name in used and used[name] is vars(module)[name]
    return is_named or any(value is module for value in used.values())


def _early_reads(variables: Collection[str]) -> list[tuple[str, str, object]]:
    """Return the module, target and variable of each assignment from one of `variables`."""
    found: list[tuple[str, str, object]] = []
    for module in filter(is_user_module, list(sys.modules)):
        with suppress(Exception):  # no source; `torch.classes` raises `RuntimeError`
            source = inspect.getsource(sys.modules[module])
            if any(variable in source for variable in variables):
                reads = _variables_read(ast.parse(source))
                found += [(module, name, each) for name, each in reads if each in variables]
    return found


def _variables_read(node: ast.AST, scope: str = "") -> Iterator[tuple[str, object]]:
    """Yield (target, constant) for the assignments and defaults that read the environment.

    A target is a global, or an attribute or parameter after the qualified name of its owner.
    """
    if isinstance(node, ast.Assign | ast.AnnAssign):
        constants = _constants_of_read(node)
        for target in _evaluated(node):
            if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store):
                yield from ((scope + target.id, constant) for constant in constants)
    elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        given = node.args
        defaults = chain(
            zip(reversed(given.posonlyargs + given.args), reversed(given.defaults), strict=False),
            zip(given.kwonlyargs, given.kw_defaults, strict=True),
        )
        for parameter, default in defaults:
            for constant in _constants_of_read(default) if default else ():
                yield f"{scope}{node.name}.{parameter.arg}", constant
    else:
        inner = f"{scope}{node.name}." if isinstance(node, ast.ClassDef) else scope
        for child in ast.iter_child_nodes(node):
            yield from _variables_read(child, inner)


def _constants_of_read(node: ast.AST) -> list[object]:
    """Return the node's constants if evaluating it reads the environment."""
    parts = list(_evaluated(node))
    names = {getattr(part, "id", None) or getattr(part, "attr", None) for part in parts}
    if names.isdisjoint(("environ", "getenv")):
        return []
    return [part.value for part in parts if isinstance(part, ast.Constant)]


def _evaluated(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and its descendants, except for lambda bodies and partials, which run later."""
    yield node
    if isinstance(node, ast.Call) and ast.unparse(node.func) in ("partial", "functools.partial"):
        return
    for child in (node.args,) if isinstance(node, ast.Lambda) else ast.iter_child_nodes(node):
        yield from _evaluated(child)
