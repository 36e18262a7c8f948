"""How pickles identify message types: by tag or by released name.

Types can gain fields. A new field must come last and have a default, and readers ignore fields that
they do not recognize. A field is never removed, moved or repurposed.
"""

import copyreg
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

from pydantic import BaseModel

from paxos_ray.core import government, messages
from paxos_ray.released_names import keep_names

BASELINE_VERSION = 3
"""The message version understood by every release that can share an island with this one."""


# -- types by their tags ---------------------------------------------------------------------


_TABLE = """
 1 core.position    Position Ballot
 3 core.log         Entry
 4 core.government  Citizen Government
 6 core.messages    Report Register Synchronize Write Prepare Accept Received Promised Refused
15 core.messages    Behind Lacks Exiled Denied
19 wire.messages    RelayedCall
21 wire.messages    CallResult ClientAnswer QueryRequest ReplicaRoster
25 wire.messages    QueryAnswer SessionOpened Bundle TurnResult Record
30 wire.settings    Limits Settings Autoscale TargetSize
34 wire.reports     Identity Holdings InitialState Introduction CitizenReport Progress
40 wire.reports     IslandReport Digests Divergence Node InstallProgress DeputyReport
"""
"""Each row lists a first tag, a module and type names. The types have consecutive tags.

Tags identify message types in version 4 and later. A type keeps its tag even if its class moves,
and a deleted type's tag is never reused. Add new types at the end, with new tags.
"""

TAGS: dict[str, int] = {}
"""Tags by class name."""

_MODULES: dict[int, tuple[str, str]] = {}

for _row in _TABLE.strip().splitlines():
    _first, _module, *_names = _row.split()
    for _tag, _name in enumerate(_names, int(_first)):
        TAGS[_name] = _tag
        _MODULES[_tag] = f"paxos_ray.{_module}", _name


@cache
def class_of(tag: int) -> type:
    """Return the class for a tag, or raise `KeyError` if this release does not know it."""
    module, name = _MODULES[tag]
    cls: type = getattr(import_module(module), name)
    return cls


class _Reducers(dict[type, Callable[[Any], Any]]):
    """The reducer for each type, created when the type is first pickled."""

    def __missing__(self, cls: type) -> Callable[[Any], Any]:
        tag = TAGS.get(cls.__name__)
        if tag is None or class_of(tag) is not cls:
            return copyreg.dispatch_table[cls]
        reducer = self[cls] = _reducer(cls, tag)
        return reducer


reducers = _Reducers()
"""A pickler `dispatch_table` that writes types by their tags."""


def _reducer(cls: Any, tag: int) -> Callable[[Any], Any]:
    if issubclass(cls, tuple):
        return lambda message: (made, (tag, *message))
    names = _field_names(cls)
    return lambda message: (made, (tag, *[getattr(message, name) for name in names]))


def made(tag: int, *fields: Any) -> Any:
    """Create an instance of a tagged type from its fields.

    Pickles refer to this function as `paxos_ray.wire.made`, so that name must not change.
    """
    return _constructor(tag)(fields)


made.__module__ = "paxos_ray.wire"


@cache
def _constructor(tag: int) -> Callable[[tuple[Any, ...]], Any]:
    cls: Any = class_of(tag)
    names = _field_names(cls)
    count = len(names)
    if issubclass(cls, BaseModel):
        return lambda fields: model_from_fields(cls, dict(zip(names, fields, strict=False)))
    if issubclass(cls, tuple):
        make = tuple.__new__
        return lambda fields: make(cls, fields) if len(fields) == count else cls(*fields[:count])
    return lambda fields: cls(*fields[:count])


# -- types by their released names -----------------------------------------------------------


def from_fields[T](cls: type[T], fields: Any) -> T:
    """Create an instance from its fields, dropping those that this release does not know."""
    untyped: Any = cls
    return cls(*fields[: len(_field_names(untyped))])


def pickle_by_fields(module: str) -> None:
    """Make ordinary pickles of a module's tagged types load through `from_fields`.

    A module calls this with its own name after defining its named tuples and dataclasses.
    """
    for tag, (home, _) in _MODULES.items():
        if home == module:
            copyreg.pickle(class_of(tag), _reduce_by_name)


def _reduce_by_name(message: Any) -> tuple[Any, ...]:
    cls: Any = type(message)
    if isinstance(message, tuple):
        return from_fields, (cls, tuple(message))
    return from_fields, (cls, tuple(getattr(message, name) for name in _field_names(cls)))


def model_from_fields(cls: Any, fields: dict[str, Any]) -> Any:
    """Create a pydantic model like `from_fields`, skipping the validation the sender did."""
    known = {}
    for name, field in cls.model_fields.items():
        sent_name = name if name in fields else _NAMES_IN_0_1.get(name, name)
        known[name] = (
            fields[sent_name]
            if sent_name in fields
            else field.get_default(call_default_factory=True)
        )
    model = cls.__new__(cls)
    model.__setstate__(known)
    return model


def _reduce_model(model: Any) -> tuple[Any, ...]:
    fields = model.__getstate__()
    former = {_NAMES_IN_0_1.get(name, name): value for name, value in fields.items()}
    return model_from_fields, (type(model), former)


_NAMES_IN_0_1 = {"position": "promise"}
"""Maps model field names to their names in release 0.1.0."""


@cache
def _field_names(cls: Any) -> tuple[str, ...]:
    """Return a type's field names in order."""
    if issubclass(cls, BaseModel):
        return tuple(cls.model_fields)
    names: tuple[str, ...] = cls.__match_args__  # works for named tuples and dataclasses
    return names


pickle_by_fields(messages.__name__)
for _model in (government.Citizen, government.Government):
    copyreg.pickle(_model, _reduce_model)

keep_names(__name__)
