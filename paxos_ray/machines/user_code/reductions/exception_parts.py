"""Takes exceptions apart and rebuilds them without calling their constructors."""

from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any

HEAP_TYPE = 1 << 9
"""The `type.__flags__` bit for a class created by a `class` statement instead of in C."""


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
