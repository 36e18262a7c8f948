"""Tells migrations apart: by their names, and by their own code."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from inspect import unwrap
from types import CodeType, FunctionType, MethodType
from typing import Any

from paxos_ray.machines.pickling.structural_digest import cell_content


def migration_name(migrate: Callable[..., Any]) -> str:
    """The qualified name of a function, or of the class of another callable."""
    while isinstance(migrate, partial):
        migrate = migrate.func
    return short_name(getattr(migrate, "__qualname__", type(migrate).__qualname__))


def short_name(qualified_name: str) -> str:
    """The name without the functions around it, so that moving it out of one changes nothing."""
    return qualified_name.rpartition("<locals>.")[2]


def own_code(migrate: Any) -> tuple[Any, ...]:
    """The parts of a callable that are its own, for a digest: its code, and the values that are
    bound to it. Its name and the global variables that it uses are not."""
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
