"""Describes in plain values how methods can be called, so that a sender without their code can
refuse a message that would never be handled."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import lru_cache
from inspect import Parameter
from types import FunctionType
from typing import Any, NamedTuple

from paxos_ray.machines.values.paged_snapshot import Fields


class ParameterShape(NamedTuple):
    """A parameter. `kind` is the value of its `inspect.Parameter.kind`."""

    name: str
    kind: int
    has_default: bool


class CallShape(NamedTuple):
    """The `ParameterShape`s of a method, with `self`."""

    parameters: tuple[Fields, ...]
    is_generator: bool


def is_generator(function: Callable[..., Any]) -> bool:
    """Whether calling the function runs none of its body."""
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def shapes_of(functions: Mapping[str, Any]) -> dict[str, Fields]:
    """The plain `CallShape` of each function."""
    return {name: tuple(_shape_of(function)) for name, function in functions.items()}


def _shape_of(function: FunctionType) -> CallShape:
    # A decorator may supply arguments, so only the code of the outermost function counts, and not
    # the signature that it claims.
    bare = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
    bare.__kwdefaults__ = function.__kwdefaults__
    parameters = (
        tuple(ParameterShape(each.name, int(each.kind), each.default is not Parameter.empty))
        for each in inspect.signature(bare).parameters.values()
    )
    return CallShape(tuple(parameters), is_generator(function))


@lru_cache(maxsize=1024)
def mismatch(parameters: tuple[Fields, ...], count: int, keywords: tuple[str, ...]) -> str:
    """Why a method does not take `count` positional arguments and these keywords; empty if it
    does."""
    signature = inspect.Signature(
        [
            Parameter(name, kind, default=None if has_default else Parameter.empty)
            for name, kind, has_default in parameters
        ]
    )
    if any(kind == Parameter.VAR_KEYWORD for _, kind, _ in parameters):
        # `**kwargs` takes these, which `bind` overlooks before Python 3.12.
        unnamed = [name for name, kind, _ in parameters if kind == Parameter.POSITIONAL_ONLY]
        keywords = tuple(each for each in keywords if each not in unnamed)
    try:
        signature.bind(*range(1 + count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""
