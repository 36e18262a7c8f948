"""A bound method with additional call forms, such as `start` and `start.remote`."""

from collections.abc import Callable
from types import MethodType
from typing import Any, overload


class MethodObject:
    """A wrapper that stands in for the bound method `plain`.

    Earlier releases had only the plain method, so the two must have identical pickles and digests.
    """

    __slots__ = ("__func__", "__name__", "__qualname__", "__self__", "__weakref__", "_plain")

    def __init__(self, plain: MethodType) -> None:
        self._plain = plain
        self.__func__ = plain.__func__
        self.__name__ = plain.__name__
        self.__qualname__ = plain.__qualname__
        self.__self__ = plain.__self__

    def __repr__(self) -> str:
        return repr(self._plain)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self.__self__, self.__name__)

    def __eq__(self, other: object) -> bool:
        return self._plain == plain_method(other)

    def __hash__(self) -> int:
        return hash(self._plain)


class MethodWithForms[M: MethodObject]:
    """A descriptor that returns a `MethodObject`, created by `bind`, on instances.

    Access through the class still returns the plain `function`, because stored pickles refer to it.
    """

    def __init__(self, bind: Callable[[MethodType], M], function: Callable[..., Any]) -> None:
        self._bind = bind
        self.__func__ = function

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Callable[..., Any]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> M: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self.__func__
        return self._bind(MethodType(self.__func__, instance))


def plain_method(value: object) -> object:
    """Unwrap a `MethodObject` to its bound method. Other values are returned unchanged."""
    is_method = issubclass(type(value), MethodObject)  # a user's `__class__` may raise
    return value._plain if is_method else value  # type: ignore[attr-defined]  # noqa: SLF001
