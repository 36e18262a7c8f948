"""Pickles application code for Ray tasks and actors and their results.

A worker has one version, under the ordinary module names, whereas a host can have several. These
pickles therefore use ordinary names and record which version wrote them. They contain no global
variables.
"""

import sys
from contextlib import suppress
from operator import getitem
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.source.modules import prefixed_version, version_of_module
from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.annotations import annotations_of
from paxos_ray.machines.user_code.applications import member_of, with_ordinary_names
from paxos_ray.machines.user_code.by_name import KINDS, named_member, reduce_by_name
from paxos_ray.machines.user_code.outlines import generic_parts


def reduce_for_task(value: Any) -> tuple[Any, ...] | None:
    """Return the reduction of an application class, function or module, else None."""
    kind = type(value)
    if kind not in KINDS and not issubclass(kind, type):
        return None
    module = value.__name__ if kind is ModuleType else getattr(value, "__module__", "")
    if version := version_of_module(module):
        if issubclass(kind, type) and (parts := generic_parts(value)):
            return getitem, parts  # the reader may not have created this model yet
        qualname = "" if kind is ModuleType else getattr(value, "__qualname__", "?")
        if not qualname or _plain(member_of(sys.modules.get(module), qualname)) is value:
            return member_in_version, (version.id, with_ordinary_names(module), qualname)
    return _reduce_unnamed(value) if kind is FunctionType else None


def member_in_version(writer: str, module: str, qualname: str) -> Any:
    """Return a module or module member from the version of the running method or step.

    Ray deserializes an awaited result in its own thread, where the version ID `writer` is used
    instead. Pickles, including those in Ray Tune's files, call this function by name.
    """
    application = getattr(current_context.get(), "_application", None) or prefixed_version(writer)
    return _plain(named_member(module, qualname, application))


def function_in_module(module: ModuleType, code: CodeType) -> FunctionType:
    """Rebuild a function in a module. Pickles call this by name.

    Unlike a stored function, the result keeps its file name for tracebacks.
    """
    return FunctionType(code, vars(module), closure=tuple(CellType() for _ in code.co_freevars))


def _plain(member: Any) -> Any:
    """Unwrap a `@ray.remote` class, whose name resolves to Ray's wrapper."""
    return unwrap(member)[0] if hasattr(type(member), "__ray_actor_class__") else member


def _reduce_unnamed(function: FunctionType) -> tuple[Any, ...] | None:
    """Reduce a lambda, an inner function or a `@ray.remote` function."""
    name = function.__globals__.get("__name__", "")
    module = sys.modules.get(name)
    version = version_of_module(name)
    if version is None or getattr(module, "__dict__", None) is not function.__globals__:
        return None
    reduction: Any = reduce_by_name(function, version.owns)
    _, _, (attributes, cells), *rest = reduction
    attributes["__doc__"] = function.__doc__
    attributes["__type_params__"] = function.__type_params__
    with suppress(Exception):  # evaluating them runs the user's code
        attributes["__annotations__"] = annotations_of(function)
    return function_in_module, (module, function.__code__), (attributes, cells), *rest
