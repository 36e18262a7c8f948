"""The two forms of an actor's state, and how an actor is made from either.

The general form is the pickle of the actor itself. But most actors only have plain attributes, such
as numbers, strings and lists. Their state is the pickle of the dict of these attributes, which is
much quicker to make and to load, since it names no class.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from paxos_ray.durable.collections.base import being_pickled
from paxos_ray.durable.states.state_pickling import (
    attributes_of,
    has_finalizer,
    without_finalizer,
)
from paxos_ray.machines.pickling.layouts import layout_of

T = TypeVar("T")

_PICKLING_HOOKS = ("__getstate__", "__reduce__", "__reduce_ex__", "__getnewargs__", "__slots__")


def has_only_attributes(cls: type) -> bool:
    """Whether the `__dict__` of an instance is all that its pickle needs, so that its state may be
    just that dict."""
    if layout_of(cls).form != "class":
        return False
    bases = cls.__mro__[:-1]  # without `object`
    if any(name in vars(base) for base in bases for name in _PICKLING_HOOKS):
        return False
    return all(base.__module__ != "builtins" for base in bases)


def actor_from(value: Any, cls: Any, is_plain_class: bool, is_copy: bool) -> Any:
    """The actor for the loaded `value` of a state, in either form. `is_plain_class` is the result
    of `has_only_attributes`. The class may have changed since a dict was stored, and have slots or
    a `__setstate__` by now. An actor that `is_copy` is made without its `__del__`."""
    if type(value) is not dict:
        return value
    actual: Any = without_finalizer(cls) if is_copy and has_finalizer(cls) else cls
    try:
        actor = actual.__new__(actual)
    except TypeError:  # it takes the constructor's arguments
        actor = object.__new__(actual)
    if hasattr(actual, "__setstate__") and layout_of(cls).form == "class":
        actor.__setstate__(value)
    elif is_plain_class:
        attributes_of(actor).update(value)
    else:
        for name, attribute in value.items():
            object.__setattr__(actor, name, attribute)
    return actor


def as_state(work: Callable[[Any], T], argument: Any) -> T:
    """Call a function that pickles, loads or digests a state. Meanwhile collections refuse to
    give their items to `__getstate__` and `__setstate__`, since those are no part of the state."""
    token = being_pickled.set(True)
    try:
        return work(argument)
    finally:
        being_pickled.reset(token)
