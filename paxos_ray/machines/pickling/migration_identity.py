"""Identifies migrations by their names and their own code."""

from collections.abc import Callable
from functools import partial
from inspect import unwrap
from types import CodeType, FunctionType, MethodType
from typing import Any

from paxos_ray.machines.pickling.structural_digest import cell_content


def migration_name(migrate: Callable[..., Any]) -> str:
    """Return the qualified name of a function, or of any other callable's class."""
    while isinstance(migrate, partial):
        migrate = migrate.func
    return short_name(getattr(migrate, "__qualname__", type(migrate).__qualname__))


def short_name(qualified_name: str) -> str:
    """Strip enclosing functions from a name, so that moving a migration out of one is safe."""
    return qualified_name.rpartition("<locals>.")[2]


def own_code(migrate: Any) -> tuple[Any, ...]:
    """Return the parts of a callable that go into its digest.

    These are its code and bound values, but not its name or the globals that it uses.
    """
    migrate = unwrap(migrate)
    if isinstance(migrate, partial):
        return own_code(migrate.func), migrate.args, migrate.keywords
    if isinstance(migrate, MethodType):
        return own_code(migrate.__func__), migrate.__self__
    if isinstance(migrate, FunctionType):
        code: CodeType = migrate.__code__.replace(co_name="", co_flags=0)
        cells = [cell_content(cell) for cell in migrate.__closure__ or ()]
        return code, migrate.__defaults__, migrate.__kwdefaults__, cells
    call = type(migrate).__call__
    return own_code(call) if isinstance(call, FunctionType) else None, migrate
