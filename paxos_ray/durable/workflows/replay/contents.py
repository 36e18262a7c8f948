"""Reads records and arrays for step digests, without importing their libraries.

Version 2 journals depend on the values that this module returns.
"""

import dataclasses
from array import array
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.digests.array_contents import cells_of, is_instance

_PACKED_KINDS: Final = "biufcSUmM"  # numpy's codes for numbers, strings and times


class Field(NamedTuple):
    """A record field. `default` and `factory` hold placeholders if they are not declared."""

    name: str
    value: Any
    default: Any = dataclasses.MISSING
    factory: Any = None


def is_hashed_by_value(kind: Any) -> bool:
    """Return whether a class is designed for immutable values."""
    return kind.__hash__ not in (None, object.__hash__)


def fields_of(record: Any) -> list[Field] | None:
    """Return the compared fields of an immutable record, or None for other values.

    Supports named tuples, and frozen dataclasses, attrs classes and Pydantic models.
    """
    return declared_fields(record) if is_hashed_by_value(type(record)) else None


def declared_fields(record: Any) -> list[Field] | None:
    """Return the compared fields like `fields_of`, but also for mutable records."""
    kind: Any = type(record)
    declared: list[tuple[str, Any, Any]]
    extra: dict[str, Any] = {}
    if isinstance(record, tuple):
        # The package must stay free to rename its own classes.
        if not hasattr(kind, "_field_defaults") or kind.__module__.startswith("paxos_ray."):
            return None
        declared = [
            (name, kind._field_defaults.get(name, dataclasses.MISSING), None)
            for name in kind._fields
        ]
    elif dataclasses.is_dataclass(kind):
        declared = [
            (each.name, each.default, each.default_factory)
            for each in dataclasses.fields(kind)
            if each.compare
        ]
    elif hasattr(kind, "__attrs_attrs__"):
        declared = [
            (each.name, each.default, getattr(each.default, "factory", None))
            for each in kind.__attrs_attrs__
            if each.eq
        ]
    elif hasattr(kind, "model_fields"):
        declared = [
            (name, each.default, each.default_factory) for name, each in kind.model_fields.items()
        ]
        extra = getattr(record, "model_extra", None) or {}
    else:
        return None
    # An instance that was stored earlier may be missing a new field.
    fields = [
        Field(name, getattr(record, name, default), default, factory)
        for name, default, factory in declared
    ]
    return fields + [Field(name, value) for name, value in extra.items()]


def have_same_fields(records: list[Any]) -> bool:
    """Return whether records of one class have only the fields that it declares."""
    if not hasattr(type(records[0]), "model_fields"):
        return True
    names = "model_extra", "__pydantic_private__"
    return not any(getattr(record, name, None) for name in names for record in records)


def array_content(value: Any) -> list[Any] | None:
    """Return the content of an array-like value, or None for other values.

    Supports buffers, NumPy arrays, and pandas DataFrame, Series and Index objects.
    """
    if isinstance(value, array | memoryview):
        with memoryview(value) as view:
            return [view.format, view.shape, view.tobytes()]
    if is_instance(value, "numpy", "memmap"):  # its file may be huge, and can change
        return None
    if is_instance(value, "numpy", "ndarray") or is_instance(value, "numpy", "generic"):
        return _numpy_content(value)
    if is_instance(value, "pandas", "DataFrame"):
        return [value.columns, value.index, *(cells_of(column) for _, column in value.items())]
    if is_instance(value, "pandas", "Series"):
        return [value.name, value.index, cells_of(value)]
    if is_instance(value, "pandas", "Index"):
        return [cells_of(value)]
    return None


def _numpy_content(value: Any) -> list[Any]:
    """Return an array's content, ignoring memory layout and padding, which a copy may change."""
    dtype = value.dtype
    if dtype.kind not in _PACKED_KINDS:
        return [value.shape, value.tolist()]
    if dtype.char in "gG":  # long doubles have padding
        code = "<f8" if dtype.kind == "f" else "<c16"
    else:
        code = dtype.newbyteorder("<").str
    return [value.shape, code, value.astype(code, copy=False).tobytes()]
