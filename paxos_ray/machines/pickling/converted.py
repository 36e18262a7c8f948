"""Pickles instances of classes such as `Cents(int)`, whose `__new__` converts its argument.

By default, pickle would pass the converted value to `__new__`, converting it again on every load.
"""

import copyreg
from enum import Enum
from functools import lru_cache
from types import FunctionType
from typing import Any

from paxos_ray.machines.pickling.user_modules import is_user_module

_BASES = (int, float, str, bytes, tuple)
_HOOKS = frozenset(("__reduce__", "__reduce_ex__", "__getnewargs__", "__getnewargs_ex__"))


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
