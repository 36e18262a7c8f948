"""Durable actor attributes that are not persisted."""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Final, Never, Self, overload

from paxos_ray.durable.unstored.constants import Cell, Constant
from paxos_ray.durable.unstored.numeric_settings import current_settings
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.system import real_time

_MISSING: Final[Any] = object()

used_transients: Final[dict[int, set[str]]] = {}
"""For the ID of each object whose turn is running, the attributes that any thread has used."""


class transient[T]:  # noqa: N801 - a decorator
    """Declare a durable actor attribute that is not persisted.

    Use it for values such as models and connections. The decorated method computes the value on
    first access after the actor is created or loaded. You can assign to the attribute, or delete it
    to have it recomputed. If the method is `async`, use `await self.client`.

    A failed turn drops the values that it used, and those that refer to them or to the actor. If it
    changed a stored attribute, it drops them all. Each workflow run and each query on a copy builds
    its own values. None of this applies to constants.

    Args:
        make: The method that computes the value.
        constant: Whether the value is thread-safe and methods never change it, as with a model.
            Such a value survives failed turns, and is shared with the actor's runs and with queries
            on copies. Defaults to False.

    Raises:
        InvalidClass: A constant is `async` without `hosted(shared_loop=True)`, or its value refers
            to `self` or to a durable collection. Or the method leaves the decimal context or
            torch's gradient mode changed.

    Example:
        ```python
        class Tokenizer:
            @paxos_ray.transient(constant=True)
            def vocabulary(self):
                return {"rope": 1, "sail": 2}  # a real one would be loaded from a file

            def encode(self, text):
                return [self.vocabulary[word] for word in text.split()]

        print(island.actors("tokenizers", Tokenizer)["en"].encode("sail rope"))  # [2, 1]
        ```

    #### Constants that depend on the state

    Delete a constant whenever you change the attributes that it is built from. If its method reads
    only immutable attributes, such as a path, the value is shared immediately. Otherwise, it is
    shared once its turn or run has succeeded or has changed nothing, so it never contains changes
    that were rolled back. A value that holds a stored list or array itself, instead of a copy,
    changes with the actor, and is rebuilt for runs and after a rollback.

    #### Event loops

    An actor keeps its event loop as long as it has any transient value other than constants. At
    most 1,000 actors per host can do so. The rest rebuild these values in every `async` turn. A
    failed turn that drops one of them also ends the loop, and drops the others.

    With `hosted(shared_loop=True)`, there is no such limit. However, the shared loop outlives the
    actor, so a value's tasks keep running after the value is dropped. Keep a client that has
    background tasks in a global variable instead.
    """

    # Instances set this only if it is true, which keeps the fingerprints of earlier classes.
    _is_constant = False

    @overload
    def __init__(self, make: Callable[[Any], T], *, constant: bool = False) -> None: ...
    @overload
    def __init__(self: transient[Never], *, constant: bool = False) -> None: ...
    def __init__(self, make: Callable[[Any], T] | None = None, *, constant: bool = False) -> None:
        if type(constant) is not bool or not (make is None or callable(make)):  # type: ignore[redundant-expr]
            raise InvalidClass("write @transient or @transient(constant=True) above a method")
        if constant:
            self._is_constant = True
        if make is not None:
            self._make = make
            self.__doc__ = make.__doc__

    def __call__[U](self, make: Callable[[Any], U]) -> transient[U]:
        """Declare the attribute that `make` computes, with this decorator's options."""
        return transient(make, constant=self._is_constant)

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type) -> T: ...
    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self
        if self._is_constant:
            return self._constant_of(instance).get(instance, self._build)
        self._note_use(instance)
        attributes = vars(instance)
        if (value := attributes.get(self._name, _MISSING)) is not _MISSING:
            return value
        value = self._build(instance)
        if inspect.iscoroutine(value):

            def forget_failure(task: asyncio.Future[Any]) -> None:
                if task.cancelled() or task.exception() is not None:
                    attributes.pop(self._name, None)

            value = asyncio.ensure_future(value)  # a task can be awaited many times
            value.add_done_callback(forget_failure)
        attributes[self._name] = value
        return value

    def __set__(self, instance: object, value: T) -> None:
        if self._is_constant:
            constant = self._new_constant()
            constant.set(instance, value)
            vars(instance)[self._name] = constant
        else:
            self._note_use(instance)
            vars(instance)[self._name] = value

    def __delete__(self, instance: object) -> None:
        vars(instance).pop(self._name, None)  # a method cannot know whether the value was built

    def _new_constant(self, cell: Cell | None = None, is_committed: bool = False) -> Constant:
        """Create a constant's entry for an object's `__dict__`."""
        return Constant(self._name, self._make, cell, is_committed)

    def _constant_of(self, instance: object) -> Constant:
        """Return a constant's entry in an object's `__dict__`, which is added if necessary."""
        attributes = vars(instance)
        if (entry := attributes.get(self._name)) is None:
            entry = attributes.setdefault(self._name, self._new_constant())
        if type(entry) is not Constant:  # a copy of the object, or a state that stored the value
            constant = attributes[self._name] = self._new_constant()
            if entry is not None:
                constant.set(instance, entry)
            return constant
        return entry

    def _note_use(self, instance: object) -> None:
        if (used := used_transients.get(id(instance))) is not None:
            used.add(self._name)

    def _build(self, instance: object) -> Any:
        """Call the method, and let the host check it if this is an actor on a host."""
        context: Any = current_context.get()
        host = getattr(getattr(context, "_group", None), "transients", None)
        if host is None:
            return self._make(instance)
        invocation = context._invocation  # noqa: SLF001 - internal API
        before = current_settings()
        began = real_time.monotonic()
        value = self._make(instance)
        host.on_built(invocation, self._name, before)
        host.note_time(invocation, self._name, real_time.monotonic() - began)
        return value


def transients_of(cls: type) -> dict[str, transient[Any]]:
    """Return a class's transient attributes by name."""
    attributes = ((name, inspect.getattr_static(cls, name, None)) for name in dir(cls))
    return {name: each for name, each in attributes if isinstance(each, transient)}


def check_transients(cls: type, has_shared_loop: bool) -> None:
    """Raise `InvalidClass` if a class cannot have its transient attributes."""
    for name, attribute in transients_of(cls).items():
        subject = f"{cls.__qualname__}.{name}"
        if not cls.__dictoffset__:
            raise InvalidClass(f"{subject} is transient: add '__dict__' to its __slots__")
        if (make := vars(attribute).get("_make")) is None:
            raise InvalidClass(f"{subject} has no method: use transient(...) as a decorator")
        is_async_constant = attribute._is_constant and inspect.iscoroutinefunction(make)  # noqa: SLF001
        if is_async_constant and not has_shared_loop:
            raise InvalidClass(
                f"{subject} is an async constant, which would belong to one turn's event loop. "
                "Add @paxos_ray.hosted(shared_loop=True) to the class"
            )
