"""Finds environment variables that a module reads at import time.

Hosts do not import the deployed modules. They receive the values from the deploying program
instead, so `URL = os.getenv("DATABASE")` does not see a variable set in a `runtime_env`.
"""

import ast
import inspect
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from types import FunctionType, ModuleType

from paxos_ray.durable.code.class_survey import Survey, survey_of
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.pickling.bytecode import global_names, nested_code
from paxos_ray.machines.pickling.user_modules import is_user_module


def refuse_early_variables(cls: type, variables: Collection[str]) -> None:
    """Raise `InvalidClass` if a global in the class's pickle was set from one of `variables`."""
    if not variables:
        return
    survey = survey_of(cls)
    for module, name, variable in _early_reads(variables):
        if any(_refers_to(function, sys.modules[module], name) for function in survey.functions):
            raise InvalidClass(
                f"`{module}.{name}` reads the env file's variable {variable} at import time, so "
                "the island would store this program's value with the code. Read the variable in "
                "a method, or deploy with source=True"
            )


def early_variable_warnings(survey: Survey, variables: Collection[str]) -> Iterator[str]:
    """Yield a warning for each used constant that was set from one of the hosts' `variables`."""
    if not variables:
        return
    all_code = (code for function in survey.functions for code in nested_code(function.__code__))
    used = {name for code in all_code for name in code.co_names}
    for module, name, variable in _early_reads(variables):
        if name in used:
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


def _variables_read(node: ast.AST) -> Iterator[tuple[str, object]]:
    """Yield (target, constant) for assignments outside functions that read the environment."""
    if isinstance(node, ast.Assign | ast.AnnAssign):
        parts = list(ast.walk(node))
        if not any(map(_names_environment, parts)):
            return
        constants = [part.value for part in parts if isinstance(part, ast.Constant)]
        for target in parts:
            if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store):
                for constant in constants:
                    yield target.id, constant
    elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        for child in ast.iter_child_nodes(node):
            yield from _variables_read(child)


def _names_environment(node: ast.AST) -> bool:
    if isinstance(node, ast.Name):
        return node.id in ("environ", "getenv")
    return isinstance(node, ast.Attribute) and node.attr in ("environ", "getenv")
