"""Durable actor attributes that are not persisted."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Self, overload


class transient[T]:  # noqa: N801 - a decorator
    """Declare a durable actor attribute that is not persisted.

    Use it for values such as models and connections. The decorated method computes the value on
    first access after the actor is created or loaded. An actor is also reloaded if a method
    modifies it and then raises.

    You can assign to the attribute, or delete it to have it recomputed. If the method is `async`,
    use `await self.model`. Each workflow run builds its own transient attributes.

    Args:
        make: The method that computes the value.

    Example:
        ```python
        class Tokenizer:
            @paxos_ray.transient
            def vocabulary(self):
                return {"rope": 1, "sail": 2}  # a real one would be loaded from a file

            def encode(self, text):
                return [self.vocabulary[word] for word in text.split()]

        print(island.actors("tokenizers", Tokenizer)["en"].encode("sail rope"))  # [2, 1]
        ```

    #### Event loops

    An actor keeps its event loop as long as it has any transient value. At most 1,000 actors per
    host can do so. The rest rebuild their transient attributes in every `async` turn.

    With `hosted(shared_loop=True)`, there is no such limit. However, the shared loop outlives the
    actor, so a value's tasks keep running after the value is dropped. Keep a client that has
    background tasks in a global variable instead.
    """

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
    """Return the names of a class's transient attributes."""
    return tuple(
        name for name in dir(cls) if isinstance(inspect.getattr_static(cls, name, None), transient)
    )
