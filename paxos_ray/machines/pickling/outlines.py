"""The outline of a class: its name, bases and fields, without any code.

Pickles have it in place of the code of a class that is deployed from source. Other versions of the
class match their fields with it. A program that lacks the class makes a stand-in from it.
"""

from __future__ import annotations

import pickle
import sys
from collections import namedtuple
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field, make_dataclass
from functools import lru_cache
from importlib import import_module
from types import new_class
from typing import Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary

from paxos_ray.machines.pickling.applications import member_of
from paxos_ray.machines.pickling.class_loader import Key, key_of
from paxos_ray.machines.pickling.hidden_fields import hidden_fields
from paxos_ray.machines.pickling.layouts import OUTLINE_START, Layout, layout_of

VERSION: Final = 1

_PROTOCOL: Final = 3  # the last one without frames, so that opcodes can be added around a pickle
_OUTLINE: Final = "__paxos_outline__"
_UNNEEDED_BASES: Final = frozenset(("abc", "typing"))

_outlines: WeakKeyDictionary[type, bytes] = WeakKeyDictionary()


class _Outline(NamedTuple):
    """The arguments of `stand_in`. `layouts_in` and `hidden_fields_in` rely on their order."""

    version: int
    key: Key
    layout: tuple[Any, ...]
    hidden: tuple[str, ...]  # the fields that its `repr` leaves out
    bases: tuple[Key, ...]
    error_bases: tuple[Key, ...] = ()  # all bases of an exception, the nearest first
    generic: bytes = b""  # the pickle of its `generic_parts`


def outline_of(cls: type, pack: Callable[[Any], bytes]) -> bytes:
    """The outline of a class, as the pickle of a call of `stand_in`. `pack` pickles a value."""
    packed: bytes | None = vars(cls).get(_OUTLINE) or _outlines.get(cls)
    if packed is None:
        layout = tuple(layout_of(cls))
        outline = _Outline(VERSION, key_of(cls), layout, hidden_fields(cls), _bases_of(cls))
        if issubclass(cls, Exception):
            outline = outline._replace(error_bases=tuple(map(key_of, cls.__mro__[1:-1])))
        elif parts := generic_parts(cls):
            outline = outline._replace(generic=pack(parts))
        packed = _outlines[cls] = _pack(outline)
    return packed


def generic_parts(cls: type) -> tuple[type, tuple[Any, ...]] | None:
    """The generic model and the arguments of a pydantic model such as `Page[int]`; else None."""
    metadata = vars(cls).get("__pydantic_generic_metadata__")
    return (metadata["origin"], metadata["args"]) if metadata and metadata["origin"] else None


def generic_model(packed: bytes) -> type | None:
    """The reader's own class for the outline of a model such as `Page[int]`, which may not have
    been made yet; None for other outlines, and if the reader lacks one of the parts."""
    if pickled_parts := _unpack(packed).generic:
        with suppress(Exception):
            origin, arguments = pickle.loads(pickled_parts)
            return cast(type, origin[arguments])
    return None


def error_stand_in(packed: bytes, find: Callable[[Key], type | None]) -> type | None:
    """A stand-in for an exception that the reader lacks, which `except` catches by the bases that
    the reader can `find`. None if there are no such bases, apart from those of Python."""
    bases: list[type] = []
    for key in _unpack(packed).error_bases:
        base = None if _is_everywhere(key[0]) else find(key)
        if base is not None and not any(base in each.__mro__ for each in bases):
            bases.append(base)
    with suppress(Exception):  # the bases may have changed in any way
        return _with_bases(packed, *bases) if bases else None
    return None


@lru_cache(maxsize=64)
def _with_bases(packed: bytes, *bases: type) -> type:
    plain = pickle.loads(packed)
    # The constructors of the bases may take other arguments.
    body = {name: getattr(plain, name) for name in ("__init__", "__module__", "__qualname__")}
    return type(plain.__name__, (plain, *bases), {**body, _OUTLINE: packed})


def is_outline(packed: bytes) -> bool:
    """Whether the pickle of a class has only its outline."""
    return packed.startswith(OUTLINE_START)


def is_stand_in(cls: type) -> bool:
    """Whether a class was made from an outline."""
    return _OUTLINE in vars(cls)


@lru_cache(maxsize=1024)
def stand_in(*fields: Any) -> type:
    """A class with the fields or members of an outline, and without methods. Pickles call this
    function by its name."""
    outline = _checked(fields)
    cls = _make_class(outline)
    cls.__module__, cls.__qualname__ = outline.key
    type.__setattr__(cls, _OUTLINE, _pack(outline))
    return cls


def _pack(outline: _Outline) -> bytes:
    arguments = pickle.dumps(tuple(outline), _PROTOCOL, fix_imports=False).removesuffix(pickle.STOP)
    return OUTLINE_START + arguments + pickle.REDUCE + pickle.STOP


@lru_cache(maxsize=1024)
def _unpack(packed: bytes) -> _Outline:
    arguments = packed.removeprefix(OUTLINE_START).removesuffix(pickle.REDUCE + pickle.STOP)
    return _checked(pickle.loads(arguments + pickle.STOP))


def _checked(fields: tuple[Any, ...]) -> _Outline:
    if fields[0] != VERSION:
        raise ValueError("a later release of paxos_ray has pickled this class: install it")
    return _Outline(*fields)


def _is_everywhere(module: str) -> bool:
    package = module.partition(".")[0]
    return package in sys.stdlib_module_names or package == "paxos_ray"


def _bases_of(cls: type) -> tuple[Key, ...]:
    """The nearest bases that every program has: those of Python, and the errors of this package."""
    bases: list[type] = []
    for base in cls.__mro__[1:-1]:
        package = str(base.__module__).partition(".")[0]
        is_implied = any(base in each.__mro__ for each in bases)
        if _is_everywhere(package) and not is_implied and package not in _UNNEEDED_BASES:
            bases.append(base)
    return tuple(map(key_of, bases))


def _make_class(outline: _Outline) -> type:
    layout = Layout(*outline.layout).without_digests()  # a digest is not the member's value
    name = outline.key[1].rpartition(".")[2]
    if layout.form == "NamedTuple":
        return namedtuple(name, layout.fields, rename=True)
    if layout.form == "pydantic model":
        return _make_model(name, layout, outline.hidden)
    bases: tuple[type, ...] = ()
    for module, qualname in outline.bases:
        with suppress(ImportError):  # this is another Python
            bases += (member_of(import_module(module), qualname),)
    if not layout.fields or any(issubclass(base, BaseException) for base in bases):
        return new_class(name, bases, exec_body=lambda body: body.update(dict(layout.members)))
    fields = [(each, Any, field(repr=each not in outline.hidden)) for each in layout.fields]
    has_slots = layout.form == "dataclass" and layout.slots
    is_frozen = has_slots and layout.has_setstate  # the state of an instance is then a list
    return make_dataclass(
        name, fields, bases=bases, slots=has_slots, frozen=is_frozen, unsafe_hash=True
    )


def _make_model(name: str, layout: Layout, hidden: tuple[str, ...]) -> type:
    from pydantic import BaseModel, Field, PrivateAttr

    body = {
        "__annotations__": dict.fromkeys(layout.fields, Any),
        "__module__": __name__,
        "__hash__": lambda model: hash(tuple(vars(model).values())),
        "model_config": {"protected_namespaces": ()},
        **{each: Field(repr=False) for each in layout.fields if each in hidden},
        **{each: PrivateAttr() for each in layout.private},
    }
    return type(name, (BaseModel,), body)
