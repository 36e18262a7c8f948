"""Takes values apart and rebuilds them without calling their constructors.

The reductions refer only to the standard library, so earlier releases can load them.

A *converted* value is an instance of a class such as `Cents(int)`, whose `__new__` converts its
argument. By default, pickle would pass the converted value to `__new__` again on every load.
"""

import ast
import copyreg
import functools
import gc
import itertools
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType
from typing import Any

from paxos_ray.machines.user_code.bytecode import CACHED
from paxos_ray.machines.user_code.user_modules import is_user_module

_BASES = (int, float, str, bytes, tuple)
_HOOKS = frozenset(("__reduce__", "__reduce_ex__", "__getnewargs__", "__getnewargs_ex__"))
HEAP_TYPE = 1 << 9
"""The `type.__flags__` bit for a class created by a `class` statement instead of in C."""


class Reduced:
    """A stand-in that is pickled as this reduction."""

    def __init__(self, *reduction: Any) -> None:
        self._reduction = reduction

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduction


def reduce_converted(value: Any) -> tuple[Any, ...] | None:
    """Reduce a converted instance, bypassing its `__new__`. Returns None for other values."""
    cls: type = type(value)
    if not isinstance(value, _BASES) or not converts(cls):
        return None
    base: Any = next(each for each in _BASES if issubclass(cls, each))
    make = copyreg._reconstructor  # type: ignore[attr-defined]  # noqa: SLF001 - part of pickle's format
    return make, (cls, base, *base.__getnewargs__(value)), value.__getstate__()


@lru_cache(maxsize=1024)
def converts(cls: type) -> bool:
    """Return whether a user class defines `__new__` without customizing its pickling."""
    own = (base for base in cls.__mro__[:-1] if base not in _BASES)
    return (
        type(cls.__new__) is FunctionType
        and is_user_module(cls.__module__)
        and not issubclass(cls, Enum)
        and cls not in copyreg.dispatch_table
        and all(_HOOKS.isdisjoint(vars(base).copy()) for base in own)
    )


def attributes_of(instance: Any) -> dict[str, Any]:
    """Return an object's `__dict__`, or an empty dict, without invoking `__getattr__`."""
    try:
        attributes: dict[str, Any] = object.__getattribute__(instance, "__dict__")
    except AttributeError:
        return {}
    return attributes


def reduce_cached(value: Any) -> tuple[Any, ...] | None:
    """Reduce a user's `functools.cache` function by value. Returns None for other values."""
    if isinstance(value, CACHED) and is_user_module(value.__module__):
        args = value.cache_parameters()
        information: Any = functools._CacheInfo  # noqa: SLF001
        cache_args = (value.__wrapped__, args["maxsize"], args["typed"], information)
        attributes = {**vars(value), "cache_parameters": functools.partial(dict, args)}
        return CACHED, cache_args, attributes
    return None


def count_arguments(count: Iterator[Any]) -> tuple[Any, ...]:
    """Return the arguments to recreate an `itertools.count`: `(7,)`, or `(7, 2)` with a step."""
    numbers: tuple[Any, ...]
    try:
        numbers = ast.literal_eval(f"{str(count).removeprefix('count')[:-1]},)")
    except SyntaxError, ValueError:  # it counts in fractions, for example
        numbers = tuple(part for part in gc.get_referents(count) if part is not itertools.count)
    return numbers


def members_of(error: BaseException) -> dict[str, Any]:
    """Return the attributes outside `__dict__`: slots and built-in exception attributes."""
    members: dict[str, Any] = {}
    for cls in type(error).__mro__:
        if cls in (BaseExceptionGroup, BaseException, object):
            continue  # their attributes are derived from `args`
        for name, member in vars(cls).copy().items():
            if isinstance(member, MemberDescriptorType | GetSetDescriptorType):
                with suppress(AttributeError):
                    members[name] = member.__get__(error)
    # `obj`, the object that is missing an attribute, is usually the entire deployed object. For an
    # `OSError`, setting an attribute to None is not the same as leaving it unset.
    left_out = ("__dict__", "__weakref__", "obj")
    return {
        name: value for name, value in members.items() if name not in left_out and value is not None
    }


def set_members(error: BaseException, members: dict[str, Any]) -> None:
    """Set the attributes that `members_of` returned."""
    for name, value in members.items():
        with suppress(AttributeError, TypeError):  # some are read-only
            object.__setattr__(error, name, value)


def new_exception(cls: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    """Create an instance using the first base class that is implemented in C."""
    native: Any = next(base for base in cls.__mro__ if _is_native(base))
    try:
        error: BaseException = native.__new__(cls, *args)
    except Exception:  # noqa: BLE001 - `args` was modified after construction
        error = native.__new__(cls)
    return error


def _is_native(cls: type) -> bool:
    return issubclass(cls, BaseException) and not cls.__flags__ & HEAP_TYPE
