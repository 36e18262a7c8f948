"""The two formats for actor state, and how to rebuild an actor from either.

The general format is a pickle of the actor itself. However, most actors have only plain attributes,
such as numbers, strings and lists. Their state is a pickle of the attribute dict, which is much
faster to write and load because it names no class.
"""

from collections.abc import Callable
from typing import Any

from paxos_ray.durable.collections.base import being_pickled
from paxos_ray.durable.states.state_pickling import (
    attributes_of,
    has_finalizer,
    without_finalizer,
)
from paxos_ray.machines.pickling.layouts import layout_of

_PICKLING_HOOKS = ("__getstate__", "__reduce__", "__reduce_ex__", "__getnewargs__", "__slots__")


def has_only_attributes(cls: type) -> bool:
    """Return whether an instance's state can be stored as just its `__dict__`."""
    if layout_of(cls).form != "class":
        return False
    bases = cls.__mro__[:-1]  # without `object`
    if any(name in vars(base) for base in bases for name in _PICKLING_HOOKS):
        return False
    return all(base.__module__ != "builtins" for base in bases)


def actor_from(value: Any, cls: Any, is_plain_class: bool, is_copy: bool) -> Any:
    """Rebuild an actor from an unpickled state `value` in either format.

    `is_plain_class` is the result of `has_only_attributes`. The class may have gained slots or a
    `__setstate__` since a dict was stored. With `is_copy`, the actor is created without its
    `__del__`.
    """
    if type(value) is not dict:
        return value
    actual: Any = without_finalizer(cls) if is_copy and has_finalizer(cls) else cls
    try:
        actor = actual.__new__(actual)
    except TypeError:  # `__new__` requires the constructor's arguments
        actor = object.__new__(actual)
    if hasattr(actual, "__setstate__") and layout_of(cls).form == "class":
        actor.__setstate__(value)
    elif is_plain_class:
        attributes_of(actor).update(value)
    else:
        for name, attribute in value.items():
            object.__setattr__(actor, name, attribute)
    return actor


def as_state[T](work: Callable[[Any], T], argument: Any) -> T:
    """Call a function that pickles, loads or digests a state.

    During the call, `__getstate__` and `__setstate__` cannot access collection items, because the
    items are not part of the state.
    """
    token = being_pickled.set(True)
    try:
        return work(argument)
    finally:
        being_pickled.reset(token)
