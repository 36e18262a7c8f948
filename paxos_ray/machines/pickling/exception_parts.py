"""Takes exceptions apart, and makes them again without their constructors."""

from __future__ import annotations

from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any

HEAP_TYPE = 1 << 9
"""In `type.__flags__`: the class was made by a `class` statement, not in C."""


def members_of(error: BaseException) -> dict[str, Any]:
    """The attributes outside of `__dict__`: those in slots, and those of Python's own
    exceptions."""
    members: dict[str, Any] = {}
    for cls in type(error).__mro__:
        if cls in (BaseExceptionGroup, BaseException, object):
            continue  # their attributes are made from `args`
        for name, member in vars(cls).copy().items():
            if isinstance(member, MemberDescriptorType | GetSetDescriptorType):
                with suppress(AttributeError):
                    members[name] = member.__get__(error)
    # `obj`, the object that lacks an attribute, is mostly the whole deployed object. Setting an
    # attribute of an `OSError` to None is not the same as leaving it out.
    left_out = ("__dict__", "__weakref__", "obj")
    return {
        name: value for name, value in members.items() if name not in left_out and value is not None
    }


def set_members(error: BaseException, members: dict[str, Any]) -> None:
    """Set the attributes that `members_of` has returned."""
    for name, value in members.items():
        with suppress(AttributeError, TypeError):  # some are read-only
            object.__setattr__(error, name, value)


def new_exception(cls: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    """An instance, made by the first of its bases that is written in C."""
    native: Any = next(base for base in cls.__mro__ if _is_native(base))
    try:
        error: BaseException = native.__new__(cls, *args)
    except Exception:  # noqa: BLE001 - `args` were changed after it was made
        error = native.__new__(cls)
    return error


def _is_native(cls: type) -> bool:
    return issubclass(cls, BaseException) and not cls.__flags__ & HEAP_TYPE
