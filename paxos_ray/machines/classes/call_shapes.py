"""Describes method signatures as plain values.

This lets a sender that does not have the code reject a message that could never be handled.
"""

import inspect
from collections.abc import Callable, Mapping
from functools import lru_cache
from inspect import Parameter
from types import FunctionType
from typing import Any, NamedTuple

from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.paged_snapshot import Fields


class CallShape(NamedTuple):
    """The name, `Parameter.kind` and `has_default` flag of each parameter, including `self`."""

    parameters: tuple[Fields, ...]
    is_generator: bool


def is_generator(function: Callable[..., Any]) -> bool:
    """Return whether the function is a generator, so calling it does not run its body."""
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def shapes_of(functions: Mapping[str, Any]) -> dict[str, Fields]:
    """Return each function's `CallShape` as a plain tuple."""
    return {name: tuple(_shape_of(function)) for name, function in functions.items()}


def _shape_of(function: FunctionType) -> CallShape:
    # A decorator may supply arguments, so use the outermost function's code instead of the
    # signature it advertises.
    bare = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
    bare.__kwdefaults__ = function.__kwdefaults__
    parameters = (
        (each.name, int(each.kind), each.default is not Parameter.empty)
        for each in signature_of(bare).parameters.values()
    )
    return CallShape(tuple(parameters), is_generator(function))


@lru_cache(maxsize=1024)
def mismatch(parameters: tuple[Fields, ...], count: int, keywords: tuple[str, ...]) -> str:
    """Explain why a method cannot take `count` positional arguments and `keywords`.

    Returns an empty string if it can.
    """
    signature = inspect.Signature(
        [
            Parameter(name, kind, default=None if has_default else Parameter.empty)
            for name, kind, has_default in parameters
        ]
    )
    try:
        signature.bind(*range(1 + count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""
