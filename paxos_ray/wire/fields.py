"""How the types of messages are written in pickles, by tags or by their released names.

Types may grow. A new field comes last, with a default; a reader leaves out the fields that it does
not know. No field is ever taken away, moved, or given another meaning.
"""

from __future__ import annotations

import copyreg
from collections.abc import Callable
from functools import cache
from typing import Any, TypeVar

from pydantic import BaseModel

from paxos_ray.core import government, messages
from paxos_ray.released_names import keep_names
from paxos_ray.wire.tags import TAGS, class_of, classes_of

T = TypeVar("T")

BASELINE_VERSION = 3
"""The version of messages that every release understands which can be in one island with this
one."""


# -- fields behind tags ----------------------------------------------------------------------


class _Reducers(dict[type, Callable[[Any], Any]]):
    """How an instance of a type is pickled; filled when a type is first met."""

    def __missing__(self, cls: type) -> Callable[[Any], Any]:
        tag = TAGS.get(cls.__name__)
        if tag is None or class_of(tag) is not cls:
            return copyreg.dispatch_table[cls]
        reducer = self[cls] = _reducer(cls, tag)
        return reducer


reducers = _Reducers()
"""For the `dispatch_table` of a pickler: writes types by their tags."""


def _reducer(cls: Any, tag: int) -> Callable[[Any], Any]:
    if issubclass(cls, tuple):
        return lambda message: (made, (tag, *message))
    names = _names(cls)
    return lambda message: (made, (tag, *[getattr(message, name) for name in names]))


def made(tag: int, *fields: Any) -> Any:
    """The instance of a tagged type that has these fields. Pickles name this function: it keeps its
    name, `paxos_ray.wire.made`."""
    return _maker(tag)(fields)


made.__module__ = "paxos_ray.wire"


@cache
def _maker(tag: int) -> Callable[[tuple[Any, ...]], Any]:
    cls: Any = class_of(tag)
    names = _names(cls)
    count = len(names)
    if issubclass(cls, BaseModel):
        return lambda fields: model_from_fields(cls, dict(zip(names, fields, strict=False)))
    if issubclass(cls, tuple):
        make = tuple.__new__
        return lambda fields: make(cls, fields) if len(fields) == count else cls(*fields[:count])
    return lambda fields: cls(*fields[:count])


# -- types by their released names -----------------------------------------------------------


def from_fields(cls: type[T], fields: Any) -> T:
    """An instance of these fields, less those that are not known here."""
    known: Any = cls
    return cls(*fields[: len(_names(known))])


def versioned(module: str) -> None:
    """Have instances of the tagged named tuples and dataclasses of this module travel so. A module
    calls this after it has defined them, with its own name."""
    for cls in classes_of(module):
        copyreg.pickle(cls, _by_name)


def _by_name(message: Any) -> tuple[Any, ...]:
    cls: Any = type(message)
    if isinstance(message, tuple):
        return from_fields, (cls, tuple(message))
    return from_fields, (cls, tuple(getattr(message, name) for name in _names(cls)))


def model_from_fields(cls: Any, fields: dict[str, Any]) -> Any:
    """The same for a pydantic model, which was checked when it was first made."""
    known = {}
    for name, field in cls.model_fields.items():
        told = name if name in fields else _FORMER.get(name, name)
        known[name] = (
            fields[told] if told in fields else field.get_default(call_default_factory=True)
        )
    model = cls.__new__(cls)
    model.__setstate__(known)
    return model


def _of_model(model: Any) -> tuple[Any, ...]:
    fields = model.__getstate__()
    former = {_FORMER.get(name, name): value for name, value in fields.items()}
    return model_from_fields, (type(model), former)


_FORMER = {"position": "promise"}
"""Fields of models by the names that they had in release 0.1.0."""


@cache
def _names(cls: Any) -> tuple[str, ...]:
    """The fields of a type, in order."""
    if issubclass(cls, BaseModel):
        return tuple(cls.model_fields)
    found: tuple[str, ...] = cls.__match_args__  # of named tuples and dataclasses
    return found


versioned(messages.__name__)
for _model in (government.Citizen, government.Government):
    copyreg.pickle(_model, _of_model)

keep_names(__name__)
