"""Handles classes that arrived without their annotations.

Ray's pickler drops the annotations of a script's classes, and so did release 0.18 on Python 3.14.
Pydantic then skips the fields, and silently drops their values.
"""

import dataclasses
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn, get_args, get_origin

from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.pickling.annotations import annotations_of


def repair_class(cls: type) -> None:
    """Restore a class's annotations from its fields.

    A `TypedDict` keeps only the names of its keys, so reading its annotations is made to raise
    `InvalidClass` instead. Do not call this in a citizen, since it changes what methods return.
    """
    attributes = vars(cls)
    if "__dataclass_fields__" in attributes:
        _repair_dataclass(cls)
    elif NamedTuple in attributes.get("__orig_bases__", ()):
        if not annotations_of(cls):
            cls.__annotations__ = annotations_of(cls.__new__)  # type: ignore[arg-type]
    elif "__required_keys__" in attributes:
        keys = attributes["__required_keys__"] | attributes["__optional_keys__"]
        with suppress(InvalidClass):  # from a base, or from an earlier call
            if keys <= annotations_of(cls).keys():
                return
        cls.__annotate__ = lambda _: _reject(cls)


def repair_classes_in(annotation: Any) -> None:
    """Apply `repair_class` to all classes in a type. Raises `InvalidClass`."""
    parts, seen = [annotation], {}
    while parts:
        part = parts.pop()
        if part is None or id(part) in seen:
            continue
        seen[id(part)] = part
        parts += get_origin(part), *get_args(part)
        if not isinstance(part, type):
            with suppress(NameError):  # pydantic reports it
                parts += getattr(part, "__value__", None), getattr(part, "__supertype__", None)
        elif not vars(part).get("__pydantic_complete__"):  # otherwise it has its validator
            repair_class(part)
            parts += part.__bases__
            parts += annotations_of(part).values()


def _repair_dataclass(cls: Any) -> None:
    for field in cls.__dataclass_fields__.values():
        for name in ("default", "default_factory", "kw_only"):
            if type(getattr(field, name)).__name__ == "_MISSING_TYPE":  # it may be a copy
                setattr(field, name, dataclasses.MISSING)
    if not annotations_of(cls):
        inherited = {
            name: field.type
            for base in reversed(cls.__mro__[1:])
            for name, field in vars(base).get("__dataclass_fields__", {}).items()
        }
        cls.__annotations__ = {
            name: field.type
            for name, field in cls.__dataclass_fields__.items()
            if name not in inherited or inherited[name] != field.type
        }


def _reject(cls: type) -> NoReturn:
    raise InvalidClass(
        f"{cls.__qualname__} arrived in this process without the types of its keys. If it belongs "
        "to a group of actors, call island.actors again. If Ray sent it, define the class "
        "in a module that can be imported there, or pass a handle that already has of="
    )
