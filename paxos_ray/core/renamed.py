"""Keeps `promise`, the name of positions up to release 0.2.0, working as an alias."""

import functools
from collections.abc import Callable
from typing import Any

from paxos_ray.core.position import Position


def formerly_promise[T](cls: type[T]) -> type[T]:
    """Decorate a class to make `promise` an alias of its `position` field.

    The alias works as an attribute and as a keyword argument to the constructor and `_replace`.
    """
    if issubclass(cls, tuple):
        cls.__new__ = staticmethod(_taking_promise(cls.__new__))  # type: ignore[method-assign]
        cls._replace = _taking_promise(cls._replace)  # type: ignore[attr-defined]
    else:
        cls.__init__ = _taking_promise(cls.__init__)  # type: ignore[method-assign]
    if not hasattr(cls, "promise"):
        cls.promise = property(_position_of)  # type: ignore[attr-defined]
    return cls


def takes_promise[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Decorate a function to accept `promise` as an alias of its `position` argument."""
    return functools.update_wrapper(_taking_promise(function), function, updated=())


def _taking_promise[R](function: Callable[..., R]) -> Callable[..., R]:
    def wrapper(*arguments: Any, **keywords: Any) -> R:
        if "promise" in keywords:
            keywords["position"] = keywords.pop("promise")
        return function(*arguments, **keywords)

    return wrapper


def _position_of(self: Any) -> Position:
    """An alias of `position`."""
    position: Position = self.position
    return position
