"""Finds a method's name, and gives a bound method more call forms, such as `start.remote`."""

from collections.abc import Callable
from functools import lru_cache
from inspect import getattr_static
from types import FunctionType, MethodType
from typing import Any, overload

from paxos_ray.machines.classes.running_method import in_replicated_method
from paxos_ray.wire.errors import InvalidArgument

_ADVICE = "call the method on the handle, or through paxos_ray.typed"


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


def name_of(method: Any, class_name: Callable[[], str]) -> str:
    """Return the name to use for calling `method`, which must have a `__name__`.

    A function's `__name__` can name a different method if the function is an alias or has a
    decorator that omits `functools.wraps`. Neither a handle nor a function has a reference to the
    class, so this function searches all classes in the process, once per function.

    `class_name` returns the deployed class's name and is called only for an alias. Raises
    `InvalidArgument`.
    """
    function = method.__func__ if type(method) is MethodType else method
    # Each citizen's process has different classes, so a replicated method must not search them.
    if type(function) is not FunctionType or in_replicated_method():
        return str(method.__name__)
    names = _public_names(function)
    if len(names) == 1:
        return names[0]
    if names:
        return _choose_alias(function, class_name())
    scope, _, _ = function.__qualname__.rpartition(".")
    if not scope or scope.endswith("<locals>"):
        raise InvalidArgument(
            f"{function.__qualname__} is not a public method of a class: {_ADVICE}"
        )
    return function.__name__  # defined in a class, so it is either private or a pickled copy


@lru_cache(maxsize=1024)
def _public_names(function: FunctionType) -> tuple[str, ...]:
    """Return the function's public names in all classes, with its own name first."""
    names = {
        name
        for cls in _all_classes()
        for name, member in vars(cls).copy().items()  # other threads may change the class
        if member is function and not name.startswith("_")
    }
    return tuple(sorted(names, key=lambda name: (name != function.__name__, name)))


@lru_cache(maxsize=1024)
def _choose_alias(function: FunctionType, class_name: str) -> str:
    """Pick one of the function's names, provided they are equivalent in the named class."""
    names = _public_names(function)
    chosen = names[0]
    for cls in _all_classes():
        if cls.__qualname__ != class_name:
            continue
        members = {name: member for name in names if (member := getattr_static(cls, name, None))}
        if len(set(map(id, members.values()))) > 1:
            raise InvalidArgument(
                f"{function.__qualname__} can mean {' or '.join(members)}, which are different "
                f"methods of {class_name}: {_ADVICE}"
            )
        chosen = next(iter(members), chosen)
    return chosen


def _all_classes() -> list[type]:
    classes: list[type] = [object]
    seen = set()  # holds IDs, since a metaclass can make its classes unhashable
    for cls in classes:
        subclasses: list[type] = type.__subclasses__(cls)
        for subclass in subclasses:
            if id(subclass) not in seen:
                seen.add(id(subclass))
                classes.append(subclass)
    return classes
