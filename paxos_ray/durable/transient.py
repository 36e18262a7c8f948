"""Attributes of durable actors that are not stored."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Generic, Self, TypeVar, overload

T = TypeVar("T")


class transient(Generic[T]):  # noqa: N801 - a decorator
    """Declares an attribute of a durable actor that is not stored, such as a model or a connection.
    The decorated method makes its value, at the first use after the actor was created or loaded.
    An actor is also loaded again after a method has changed it and then raised.

    The attribute can also be assigned, and deleted to have it made again. If the method is `async`,
    use `await self.model`.

    An actor keeps its event loop for as long as it has any transient value. At most 1,000
    actors in a host do so. The others rebuild these attributes in each `async` turn. Each run of a
    workflow builds its own transient attributes.

    With `hosted(shared_loop=True)`, there is no such limit. But that loop outlasts the actor, so
    the tasks of a value go on after it was dropped. Keep a client with tasks in a global variable
    instead."""

    def __init__(self, make: Callable[[Any], T]) -> None:
        self._make = make
        self.__doc__ = make.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type) -> T: ...
    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self
        value: Any = self._make(instance)
        attributes = vars(instance)
        if inspect.iscoroutine(value):

            def forget_failure(task: asyncio.Future[Any]) -> None:
                if task.cancelled() or task.exception() is not None:
                    attributes.pop(self._name, None)

            value = asyncio.ensure_future(value)  # a task can be awaited many times
            value.add_done_callback(forget_failure)
        attributes[self._name] = value
        return value


def transient_names(cls: type) -> tuple[str, ...]:
    """The names of a class's transient attributes."""
    return tuple(
        name for name in dir(cls) if isinstance(inspect.getattr_static(cls, name, None), transient)
    )
