"""Finds fields declared with `repr=False`, which reports of stored values never print."""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from io import BytesIO
from typing import Any, Final

from paxos_ray.machines.pickling.layouts import OUTLINE_START, InertUnpickler, _Placeholder

_FIELD_TABLES: Final = (
    "__dataclass_fields__",
    "__pydantic_fields__",
    "__pydantic_computed_fields__",  # a cached one is stored with the instance
    "model_fields",  # in classes that were stored with pydantic 2.9 or earlier
)


def hidden_fields(cls: type) -> tuple[str, ...]:
    """Return the sorted hidden fields of a dataclass, attrs class or pydantic model.

    A field is hidden if the class or any of its bases hides it.
    """
    return _hidden(map(vars, cls.__mro__))


@lru_cache(maxsize=64)
def hidden_fields_in(packed: bytes) -> tuple[str, ...]:
    """Return the `hidden_fields` of the class in a `pack_class` pickle.

    No code is run or imported. Unpickling errors propagate.
    """
    record = InertUnpickler(BytesIO(packed)).load()
    if packed.startswith(OUTLINE_START):
        _version, _key, _layout, hidden, *_ = record.args
        return tuple(hidden)
    return _hidden(_namespaces(record))


def _namespaces(record: object) -> Iterator[Mapping[str, Any]]:
    """Yield the attributes of a pickled class and of each base whose code is in the pickle."""
    if isinstance(record, _Placeholder) and record.origin[1] == "_make_skeleton_class":
        attributes, _ = record.state
        yield attributes
        _, _, bases, *_ = record.args
        for base in bases:
            yield from _namespaces(base)


def _hidden(namespaces: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    names = {name for each in namespaces for name, is_shown in _fields(each) if not is_shown}
    return tuple(sorted(names))


def _fields(namespace: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield each field's name and `repr` option."""
    for table in map(namespace.get, _FIELD_TABLES):
        if isinstance(table, dict):
            yield from ((name, _repr_option(field)) for name, field in table.items())
    attributes = namespace.get("__attrs_attrs__", ())
    if isinstance(attributes, _Placeholder):
        for attribute in attributes.args[0]:
            name, _default, _validator, option, *_ = attribute.state
            yield name, option
    else:
        yield from ((attribute.name, attribute.repr) for attribute in attributes)


def _repr_option(field: Any) -> object:
    if not isinstance(field, _Placeholder):
        return getattr(field, "repr", True)
    has_slots = isinstance(field.state, tuple)
    attributes = field.state[-1] if has_slots else field.state
    return attributes.get("repr", True) if isinstance(attributes, dict) else True
