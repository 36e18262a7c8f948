"""Class outlines: a class's name, bases and fields, without any code.

For a class that is deployed from source, pickles contain an outline instead of the code. Other
versions of the class use the outline to match their fields. A program that does not have the class
builds a stand-in from it.
"""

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

from paxos_ray.machines.user_code.applications import Key, key_of, member_of
from paxos_ray.machines.user_code.layouts import OUTLINE_START, Layout, hidden_fields, layout_of
from paxos_ray.machines.user_code.loader import loads

VERSION: Final = 1

_PROTOCOL: Final = 3  # the last protocol without framing, so opcodes can be added around a pickle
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
    error_bases: tuple[Key, ...] = ()  # all of an exception's bases, nearest first
    generic: bytes = b""  # the pickle of its `generic_parts`


def outline_of(cls: type, pack: Callable[[Any], bytes]) -> bytes:
    """Return a class's outline as a pickled call to `stand_in`. `pack` pickles a value."""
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
    """Return the origin and arguments of a pydantic model such as `Page[int]`, or None."""
    metadata = vars(cls).get("__pydantic_generic_metadata__")
    return (metadata["origin"], metadata["args"]) if metadata and metadata["origin"] else None


def generic_model(packed: bytes) -> type | None:
    """Return the reader's class for the outline of a model such as `Page[int]`.

    The class is created if it does not exist yet. Returns None for other outlines, or if the reader
    is missing one of the parts.
    """
    if pickled_parts := _unpack(packed).generic:
        with suppress(Exception):
            origin, arguments = loads(pickled_parts)
            return cast(type, origin[arguments])
    return None


def error_stand_in(packed: bytes, find: Callable[[Key], type | None]) -> type | None:
    """Create a stand-in for an exception class that the reader does not have.

    The stand-in inherits from the bases that `find` resolves, so `except` clauses for them catch
    it. Returns None if there are no such bases other than Python's own.
    """
    bases: list[type] = []
    for key in _unpack(packed).error_bases:
        base = None if _is_always_installed(key[0]) else find(key)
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
    """Return whether a class pickle contains only an outline."""
    return packed.startswith(OUTLINE_START)


def is_stand_in(cls: type) -> bool:
    """Return whether a class was built from an outline."""
    return _OUTLINE in vars(cls)


@lru_cache(maxsize=1024)
def stand_in(*fields: Any) -> type:
    """Build a class with an outline's fields or members, but no methods.

    Pickles refer to this function by name.
    """
    outline = _checked(fields)
    cls = _make_class(outline)
    cls.__module__, cls.__qualname__ = outline.key
    type.__setattr__(cls, _OUTLINE, _pack(outline))
    return cls


stand_in.__module__ = "paxos_ray.machines.pickling.outlines"  # as in `OUTLINE_START`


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


def _is_always_installed(module: str) -> bool:
    package = module.partition(".")[0]
    return package in sys.stdlib_module_names or package == "paxos_ray"


def _bases_of(cls: type) -> tuple[Key, ...]:
    """Return the nearest bases that every program has: Python's and this package's errors."""
    bases: list[type] = []
    for base in cls.__mro__[1:-1]:
        package = str(base.__module__).partition(".")[0]
        is_implied = any(base in each.__mro__ for each in bases)
        if _is_always_installed(package) and not is_implied and package not in _UNNEEDED_BASES:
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
        with suppress(ImportError):  # the outline came from another Python version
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
