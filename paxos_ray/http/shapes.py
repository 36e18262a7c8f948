"""Finds where type annotations declare a `TenantKey`.

A validated value does not record which member of a union it matched. A `Shape` therefore holds
every type allowed at one location in a value, and the actual value selects among them.
"""

import dataclasses
import sys
import typing
from annotationlib import Format, get_annotations
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

from pydantic import BaseModel
from pydantic.dataclasses import is_pydantic_dataclass, rebuild_dataclass

from paxos_ray import InvalidArgument, TenantKey

MARK: Final[Any] = get_args(TenantKey)[1]

COLLECTIONS: Final = (list, tuple, set, frozenset, deque)
"""Collection types that validators and defaults often substitute for one another."""

_WRAPPERS: Final = (Final, typing.NotRequired, typing.ReadOnly, typing.Required, UnionType)


class _Type(NamedTuple):
    """A type other than a union or alias: its origin, such as `list`, and arguments."""

    origin: Any
    arguments: tuple[Any, ...] = ()


class Shape:
    """The types that any of the given annotations allow for a value.

    Nested shapes are built lazily, because types can be recursive.
    """

    def __init__(self, *annotations: Any) -> None:
        self._types = [each for annotation in annotations for each in _types_in(annotation)]
        self.may_be_key = any(each.origin is MARK for each in self._types)
        self._items: dict[object, Shape] = {}
        self._entries: dict[object, tuple[Mapping[str, Shape], Shape]] = {}
        self._fields: dict[type, Mapping[str, Shape]] = {}

    def is_key(self, value: object) -> bool:
        """Return whether the value counts as a key."""
        if not self.may_be_key or value is None:
            return False
        if all(each.origin is MARK for each in self._types):
            return True  # even if a validator or default produced another type
        return isinstance(value, str) and not isinstance(value, Enum) and not self._names(value)

    @cached_property
    def has_keys(self) -> bool:
        """Whether a key is declared here, or at any depth below."""
        return _declares_key(self._types)

    def hides_keys_in(self, value: object) -> bool:
        """Return whether a value that is not a known container may hold declared keys."""
        if isinstance(value, Mapping):
            return self.has_keys
        return _declares_key(each for each in self._types if _is_instance(value, each.origin))

    def loses_keys_in(self, container: Collection[Any]) -> bool:
        """Return whether a dict or collection has replaced a type that declares keys."""
        if not container or not self.has_keys:
            return False
        if isinstance(container, dict):
            fits = self._mappings or self._typed_dicts
        else:
            fits = self._collections
        return not fits and not any(each.origin in (Any, object) for each in self._types)

    def of_item(self, items: Collection[Any], index: int) -> Shape:
        """Return the shape of an item in a list, set or tuple.

        All items have the same shape unless `has_tuples` is true.
        """
        index = min(index, self._longest_tuple)
        length = len(items)
        name = type(items), index, min(length, self._longest_tuple + 1)
        if name not in self._items:
            found: list[Any] = []
            fitting = [each for each in self._collections if isinstance(items, each.origin)]
            for origin, arguments in fitting or self._collections:
                if origin is not tuple or ... in arguments:
                    found += arguments[:1]
                elif len(arguments) == length:
                    found.append(arguments[index])
            self._items[name] = _shape_of(*found)
        return self._items[name]

    @property
    def has_tuples(self) -> bool:
        """Whether the shape of an item can depend on its index."""
        return self._longest_tuple > 0

    @cached_property
    def of_names(self) -> Shape:
        """The shape of a dict's keys."""
        return _shape_of(*(name for each in self._mappings for name in each.arguments[:1]))

    def of_entries(self, entries: Mapping[Any, Any]) -> tuple[Mapping[str, Shape], Shape]:
        """Return the shapes of a dict's named fields, and the shape of its other values."""
        records = self._typed_dicts
        if len(records) > 1:
            records = [each for each in records if _fits(entries, each)] or records
        name = tuple(map(id, records))
        if name not in self._entries:
            others = [value for each in self._mappings for value in each.arguments[1:]]
            fields = _merged([_hints_of(each) for each in records], others)
            others += [getattr(each.origin, "__extra_items__", None) for each in records]
            self._entries[name] = fields, _shape_of(*others)
        return self._entries[name]

    def of_fields(self, cls: type) -> Mapping[str, Shape]:
        """Return the attribute shapes of a model, dataclass or named tuple class."""
        if cls not in self._fields:
            generic = [each for each in self._types if each.arguments and each.origin is cls]
            self._fields[cls] = (
                _merged(list(map(_hints_of, generic))) if generic else _own_fields(cls)
            )
        return self._fields[cls]

    @cached_property
    def _typed_dicts(self) -> list[_Type]:
        return [each for each in self._types if _is_typed_dict(each.origin)]

    @cached_property
    def _mappings(self) -> list[_Type]:
        classes = (each for each in self._types if isinstance(each.origin, type))
        plain = (each for each in classes if not _is_typed_dict(each.origin))
        return [each for each in plain if issubclass(each.origin, Mapping)]

    @cached_property
    def _collections(self) -> list[_Type]:
        empty: list[object] = [kind() for kind in COLLECTIONS]
        types = (each for each in self._types if each.origin is not object)
        return [each for each in types if any(_is_instance(one, each.origin) for one in empty)]

    @cached_property
    def _longest_tuple(self) -> int:
        return max((len(each.arguments) for each in self._types if each.origin is tuple), default=0)

    def _names(self, value: object) -> bool:
        """Return whether one of the shape's `Literal` types includes the value."""
        return any(each.origin is Literal and value in each.arguments for each in self._types)

    def rules_out(self, value: object) -> bool:
        """Return whether the shape has only `Literal` types, and none includes the value."""
        is_tag = bool(self._types) and all(each.origin is Literal for each in self._types)
        return is_tag and value is not None and not self._names(value)


def _shape_of(*annotations: Any) -> Shape:
    """Return the shape for these annotations, reusing an equal one if possible.

    Without sharing, every new way of nesting JSON would permanently add more shapes.
    """
    try:
        hash(annotations)
    except TypeError:
        return Shape(*annotations)
    return _shared_shape(annotations)


@lru_cache(maxsize=4_096)
def _shared_shape(annotations: tuple[Any, ...]) -> Shape:
    return Shape(*annotations)


def _declares_key(types: Iterable[_Type]) -> bool:
    """Return whether any of the types is a key or has one in its arguments or fields."""
    pending = list(types)
    seen: list[_Type] = []  # types may be recursive or unhashable
    while pending:
        if (found := pending.pop()) in seen:
            continue
        seen.append(found)
        origin, inner = found
        if origin is MARK:
            return True
        if origin is not Literal:
            hints = _own_hints(origin).values() if _has_fields(origin) else ()
            pending += [each for annotation in (*inner, *hints) for each in _types_in(annotation)]
    return False


def _is_typed_dict(origin: Any) -> bool:
    """Unlike `typing.is_typeddict`, this also recognizes those from `typing_extensions`."""
    return type(origin).__name__ == "_TypedDictMeta"


def is_alias(origin: Any) -> bool:
    """Return whether this is a type alias from `typing` or `typing_extensions`."""
    return type(origin).__name__ == "TypeAliasType"


def declarations_of(cls: type) -> Iterator[Any]:
    """Yield the annotations, defaults and field objects of a class, if it has fields."""
    if not _has_fields(cls):
        return
    yield from _own_hints(cls).values()
    yield from getattr(cls, "__dataclass_fields__", {}).values()
    yield from getattr(cls, "_field_defaults", {}).values()
    # Pydantic merges an annotation's `FieldInfo` objects into one, which loses their classes.
    for name, field in _pydantic_fields(cls).items():
        yield field
        for base in cls.__mro__:
            if name in (written := get_annotations(base, format=Format.FORWARDREF)):
                with suppress(InvalidArgument):  # only pydantic can resolve a local name
                    yield resolved(written[name], base)
                break
    yield from getattr(cls, "__pydantic_generic_metadata__", {}).get("args", ())


def _has_fields(origin: Any) -> bool:
    if not isinstance(origin, type):
        return False
    is_record = _is_typed_dict(origin) or dataclasses.is_dataclass(origin)
    return is_record or issubclass(origin, BaseModel) or hasattr(origin, "_fields")


def _types_in(annotation: Any) -> Iterator[_Type]:
    origin = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if origin is Annotated:
        is_key = any(each is MARK or each is TenantKey for each in arguments)
        yield from [_Type(MARK)] if is_key else _types_in(arguments[0])
    elif any(origin is each for each in _WRAPPERS):
        for member in arguments:
            yield from _types_in(member)
    elif is_alias(origin):
        value = resolved(origin.__value__, origin)
        yield from _types_in(_filled(value, origin.__type_params__, arguments))
    elif isinstance(origin, typing.NewType):
        yield from _types_in(origin.__supertype__)
    elif isinstance(origin, TypeVar):
        for each in (origin.__bound__, origin.__default__, *origin.__constraints__):
            yield from _types_in(each)
    elif isinstance(origin, dataclasses.InitVar):
        yield from _types_in(origin.type)
    elif isinstance(origin, typing.ForwardRef) and "TenantKey" in origin.__forward_arg__:
        raise InvalidArgument(f"the keys in {origin.__forward_arg__} cannot be found")
    elif origin not in (None, NoneType):
        yield _Type(origin, arguments)


def _filled(annotation: Any, variables: Iterable[Any], arguments: Iterable[Any]) -> Any:
    """Substitute arguments for an annotation's type variables."""
    given = dict(zip(variables, arguments, strict=False))
    if isinstance(annotation, TypeVar):
        return given.get(annotation, annotation)
    if given and get_origin(annotation) and (own := getattr(annotation, "__parameters__", ())):
        return annotation[tuple(given.get(each, each) for each in own)]
    return annotation


def resolved(annotation: Any, owner: Any) -> Any:
    """Resolve the forward references in an annotation of a class or alias."""
    holder = type("Holder", (), {"__annotations__": {"it": annotation}})
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    own = {each.__name__: each for each in (owner, *getattr(owner, "__type_params__", ()))}
    try:
        return get_type_hints(holder, module, own, include_extras=True)["it"]
    except Exception as error:  # noqa: BLE001 - the string can contain anything
        if "TenantKey" in repr(annotation):
            raise InvalidArgument(f"the keys in {owner!r} cannot be found: {error}") from None
        return Any  # for example, a local class, whose instances still expose their fields


def _hints_of(generic: _Type) -> dict[str, Any]:
    variables = getattr(generic.origin, "__parameters__", ())
    hints = _own_hints(generic.origin)
    return {name: _filled(hint, variables, generic.arguments) for name, hint in hints.items()}


@lru_cache(maxsize=1_024)
def _own_hints(cls: type) -> dict[str, Any]:
    """Return the annotations of a class and its bases."""
    fields = _pydantic_fields(cls)
    hints = {}
    for base in reversed(cls.__mro__):
        if base is not BaseModel:
            for name, hint in get_annotations(base, format=Format.FORWARDREF).items():
                if name not in fields:  # pydantic resolves its fields, even in local classes
                    hints[name] = resolved(hint, base)
    for base in getattr(cls, "__orig_bases__", ()):
        if isinstance(origin := get_origin(base), type):
            inherited = _hints_of(_Type(origin, get_args(base)))
            hints |= {
                name: hint
                for name, hint in inherited.items()
                if hints.get(name) == _own_hints(origin)[name]
            }
    return hints | {name: field.rebuild_annotation() for name, field in fields.items()}


def _pydantic_fields(cls: type) -> dict[str, Any]:
    """Return a class's pydantic fields, resolving forward references first.

    A field that refers to a class defined later has a string as its type until its own class is
    rebuilt. Validating a containing type does not trigger that rebuild.
    """
    if issubclass(cls, BaseModel):
        if cls is not BaseModel:
            cls.model_rebuild(raise_errors=False, _types_namespace={})
        return cls.model_fields
    if is_pydantic_dataclass(cls):
        rebuild_dataclass(cls, raise_errors=False, _types_namespace={})
    return getattr(cls, "__pydantic_fields__", {})


@lru_cache(maxsize=1_024)
def _own_fields(cls: type) -> Mapping[str, Shape]:
    return _merged([_own_hints(cls)])


def _merged(records: list[dict[str, Any]], others: Iterable[Any] = ()) -> dict[str, Shape]:
    names = dict.fromkeys(name for hints in records for name in hints)
    return {name: _shape_of(*others, *(hints.get(name) for hints in records)) for name in names}


def _fits(entries: Mapping[Any, Any], record: _Type) -> bool:
    """Return whether a dict's tag fields are compatible with this `TypedDict`."""
    fields = _own_fields(record.origin)
    shared = fields.keys() & entries.keys()
    return not any(fields[name].rules_out(entries[name]) for name in shared)


def _is_instance(value: object, origin: Any) -> bool:
    try:
        return isinstance(value, origin)
    except TypeError:  # such as `Any`, a `Literal` or a `TypedDict`
        return False
