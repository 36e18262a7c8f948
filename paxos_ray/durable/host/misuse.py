"""Errors for two things that Ray's actors can do, and durable ones cannot: exit, and yield."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from traceback import walk_tb
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Final

from paxos_ray.handles.recipients import GENERATOR_ADVICE
from paxos_ray.machines.classes.call_shapes import is_generator
from paxos_ray.machines.errors import OperationFailed, format_error

_EXIT_ADVICE: Final = (
    "A durable actor cannot exit, because it shares its host with others. To delete it, call "
    "paxos_ray.context().delete() and return"
)


def exit_actor() -> None:
    """Takes the place of Ray's function in a host's process."""
    raise OperationFailed(f"ray.actor.exit_actor() was called. {_EXIT_ADVICE}")


def explain_exit(error: BaseException) -> BaseException:
    """The same error, unless a method has tried to exit. A test island has Ray's own `exit_actor`,
    which raises a `TypeError` there."""
    callers = (
        (frame.f_globals.get("__name__"), frame.f_code.co_name)
        for frame, _ in walk_tb(error.__traceback__)
    )
    if isinstance(error, SystemExit):
        return OperationFailed(f"{format_error(error)}. {_EXIT_ADVICE}")
    if type(error) is TypeError and ("ray.actor", "exit_actor") in callers:
        return OperationFailed(f"ray.actor.exit_actor() was called. {_EXIT_ADVICE}")
    return error


def refuse_generator(method: str, function: Callable[..., Any], result: Any) -> None:
    """Raises `OperationFailed` if a method has returned its own body instead of running it. Only
    the result shows that behind a decorator, which may also run a generator to its end."""
    if isinstance(result, GeneratorType | AsyncGeneratorType):
        if result.__name__ == method or is_generator(function) or _wraps_generator(function):
            raise OperationFailed(f"{method} {GENERATOR_ADVICE}")
    elif isinstance(result, AbstractContextManager | AbstractAsyncContextManager):
        if _wraps_generator(function):
            raise OperationFailed(f"{method} {GENERATOR_ADVICE}")


def _wraps_generator(function: Callable[..., Any]) -> bool:
    return is_generator(inspect.unwrap(function))
