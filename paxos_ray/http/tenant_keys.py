"""Adds the tenant prefix to declared keys in requests and strips it from responses.

Keys are rewritten once, after all validation, and in copies. As a result, validators cannot change
the prefix, a revalidated model is not prefixed twice, and shared defaults are not mutated.
"""

import dataclasses
from collections import deque
from collections.abc import Callable, Mapping
from copy import copy
from functools import cached_property
from types import NoneType
from typing import Annotated, Any, Final, NamedTuple

from fastapi.exceptions import RequestValidationError
from pydantic import BaseModel, TypeAdapter, ValidationError, WrapValidator

from paxos_ray import InvalidArgument
from paxos_ray.http.bodies import MAX_DEPTH
from paxos_ray.http.shapes import COLLECTIONS, MARK, Shape

_SCALARS: Final = frozenset((str, int, float, bool, NoneType))
_UNTYPED: Final = Shape()

_Place = tuple[str | int, ...]


class TenantKeys(NamedTuple):
    """The format of one tenant's actor keys: `prefix` followed by a `key_type` value."""

    prefix: str
    key_type: TypeAdapter[Any]

    def added(self, body: Any, shape: Shape) -> Any:
        """Return a validated body with its keys prefixed. Raises `RequestValidationError`."""
        try:
            return _Rewriter(self._add, is_strict=True).rewritten(body, shape, ("body",))
        except _InvalidKey as mistake:
            raise RequestValidationError([{"loc": mistake.place, "msg": str(mistake)}]) from None

    def removed(self, value: Any, shape: Shape = _UNTYPED) -> Any:
        """Return a value with the prefix stripped from its keys. Raises `ValueError`."""
        return _Rewriter(self._remove, is_strict=False).rewritten(value, shape, ())

    def _add(self, key: Any, place: _Place) -> str:
        try:
            return f"{self.prefix}{self.key_type.validate_python(key)}"
        except ValidationError as error:
            raise _InvalidKey(error.errors()[0]["msg"], place) from None

    def _remove(self, key: Any, _: _Place) -> Any:
        if not isinstance(key, str):
            return key
        if "/" in key and not key.startswith(self.prefix):  # every tenant's prefix has a slash
            raise ValueError(
                f"a response for the tenant {self.prefix[:-1]!r} contains another tenant's "
                "TenantKey. To reveal that key, declare the value as str"
            )
        return key.removeprefix(self.prefix)


def with_integer_keys(annotation: Any) -> Any:
    """Wrap a body's annotation so that keys may also be numbers."""
    return Annotated[annotation, WrapValidator(_take_integers)]


def _take_integers(value: Any, validate: Callable[[Any], Any]) -> Any:
    with MARK.takes_integers.set(True):
        return validate(value)


def is_blank(default: object) -> bool:
    """Return whether a default is "", which is never an actor key and needs no prefix."""
    return isinstance(default, str) and not default


class _InvalidKey(ValueError):
    def __init__(self, text: str, place: _Place) -> None:
        super().__init__(text)
        self.place = place


class _Rewriter:
    """Applies `change` to each key in a value.

    Parts that contain no keys are not copied. If `is_strict` is true, a container whose keys cannot
    be reached is rejected.
    """

    def __init__(self, change: Callable[[Any, _Place], Any], is_strict: bool) -> None:
        self._change = change
        self._is_strict = is_strict
        self._open: set[int] = set()  # a field excluded from JSON can refer to its parent

    def rewritten(self, value: Any, shape: Shape, place: _Place) -> Any:
        if shape.is_key(value):
            return self._change(value, place)
        if type(value) in _SCALARS or id(value) in self._open:
            return value
        if not shape.has_keys and _is_plain(value):
            return value
        self._open.add(id(value))
        try:
            if isinstance(value, BaseModel):
                return self._model(value, shape, place)
            if dataclasses.is_dataclass(type(value)):
                return self._dataclass(value, shape, place)
            if isinstance(value, tuple) and hasattr(value, "_fields"):
                return self._named_tuple(value, shape, place)
            if isinstance(value, (dict, *COLLECTIONS)):
                if self._is_strict and shape.loses_keys_in(value):
                    raise _unreachable(value, place)
                if isinstance(value, dict):
                    return self._dict(value, shape, place)
                return self._items(value, shape, place)
        finally:
            self._open.remove(id(value))
        if self._is_strict and shape.hides_keys_in(value):
            raise _unreachable(value, place)
        return value

    def _items(self, items: Any, shape: Shape, place: _Place) -> Any:
        if shape.has_tuples:
            shapes = [shape.of_item(items, index) for index in range(len(items))]
        else:
            common = shape.of_item(items, 0)
            if not common.may_be_key and _SCALARS.issuperset(map(type, items)):
                return items
            shapes = [common] * len(items)
        new = [
            self.rewritten(item, shapes[index], (*place, index)) for index, item in enumerate(items)
        ]
        if all(each is item for each, item in zip(new, items, strict=True)):
            return items
        return deque(new, items.maxlen) if isinstance(items, deque) else type(items)(new)

    def _dict(self, entries: dict[Any, Any], shape: Shape, place: _Place) -> Any:
        fields, others = shape.of_entries(entries)
        new = {}
        is_changed = False
        for name, value in entries.items():
            inner = *place, name
            new_name = self.rewritten(name, shape.of_names, inner)
            if new_name in new:
                raise _InvalidKey("This key is there twice, in two spellings", inner)
            new[new_name] = self.rewritten(value, fields.get(name, others), inner)
            is_changed |= new_name is not name or new[new_name] is not value
        if not is_changed:
            return entries
        changed = copy(entries)  # preserves subclasses such as `defaultdict`
        changed.clear()
        changed.update(new)
        return changed

    def _model(self, model: BaseModel, shape: Shape, place: _Place) -> BaseModel:
        cls = type(model)
        shapes = shape.of_fields(cls)
        fields = cls.model_fields
        values = {
            name: value
            for name, value in vars(model).copy().items()
            if name in fields and not (is_blank(value) and is_blank(fields[name].default))
        }
        changes = self._changes(values, shapes, place)
        private = self._changes(model.__pydantic_private__ or {}, shapes, place)
        extra_shape = shapes.get("__pydantic_extra__", _UNTYPED)
        extra = self.rewritten(model.__pydantic_extra__, extra_shape, place)
        if not changes and not private and extra is model.__pydantic_extra__:
            return model
        changed = _copy_without_caches(model)
        vars(changed).update(changes)
        changed.model_fields_set.update(changes)  # a dump must not fall back on a default
        (changed.__pydantic_private__ or {}).update(private)
        object.__setattr__(changed, "__pydantic_extra__", extra)
        return changed

    def _dataclass(self, instance: Any, shape: Shape, place: _Place) -> Any:
        shapes = shape.of_fields(type(instance))
        fields = dataclasses.fields(instance)
        if self._is_strict:
            for name in instance.__dataclass_fields__.keys() - {field.name for field in fields}:
                if shapes[name].may_be_key:
                    raise InvalidArgument(f"a TenantKey cannot be an InitVar, as {name} is")
        values = {}
        for field in fields:
            value = getattr(instance, field.name, None)
            default = getattr(field.default, "default", field.default)  # unwrap pydantic's `Field`
            if not (is_blank(value) and is_blank(default)):
                values[field.name] = value
        changes = self._changes(values, shapes, place)
        if not changes:
            return instance
        changed = _copy_without_caches(instance)
        for name, value in changes.items():
            object.__setattr__(changed, name, value)  # it may be frozen
        return changed

    def _named_tuple(self, record: Any, shape: Shape, place: _Place) -> Any:
        changes = self._changes(record._asdict(), shape.of_fields(type(record)), place)
        return record._replace(**changes) if changes else record

    def _changes(
        self, values: Mapping[str, Any], shapes: Mapping[str, Shape], place: _Place
    ) -> dict[str, Any]:
        changes = {}
        for name, value in values.items():
            new = self.rewritten(value, shapes.get(name, _UNTYPED), (*place, name))
            if new is not value:
                changes[name] = new
        return changes


def _is_plain(value: Any) -> bool:
    """Return whether a value has only JSON types. Much faster than walking its shapes."""
    level = [value]
    for _ in range(MAX_DEPTH + 1):
        below: list[Any] = []
        for each in level:
            if type(each) is dict:
                below += each.values()
            elif type(each) is not list:
                return False
            below += each
        level = list({id(each): each for each in below if type(each) not in _SCALARS}.values())
        if not level:
            return True
    return False


def _unreachable(value: object, place: _Place) -> InvalidArgument:
    return InvalidArgument(
        f"a TenantKey cannot be inside a {type(value).__name__} at {'.'.join(map(str, place))}: "
        "declare a model, a list or a dict, and make sure validators and defaults keep that type"
    )


def _copy_without_caches[T](instance: T) -> T:
    """Copy an instance and clear its cached properties.

    A validator may have read a cached property that is derived from a key.
    """
    changed = copy(instance)
    for name in list(getattr(changed, "__dict__", ())):
        if isinstance(getattr(type(changed), name, None), cached_property):
            del vars(changed)[name]
    return changed
