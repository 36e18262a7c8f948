"""Converts between the type that a handle was given as `of` and the plain values that are stored.

A value is stored as pydantic dumps it in Python mode, with fields by their names. It is refused
unless it can be read back whole. Only handles with `of` import this module.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections import deque
from collections.abc import Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, get_args, get_origin

from pydantic import BaseModel, Secret, SecretBytes, SecretStr, TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python

from paxos_ray.handles.typed import UnreadableValue
from paxos_ray.machines.errors import InvalidArguments, format_error
from paxos_ray.machines.values.checks import native
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.scalar_types import ATOMS, EXTENDED, normalized
from paxos_ray.wire.errors import InvalidArgument

_SEQUENCES = (list, tuple, deque)
_SETS = (set, frozenset)
_PLAIN = ATOMS | EXTENDED | {bytearray, dict, list, tuple, *_SETS}
_PROBLEMS_SHOWN = 5

# Not strict, because a strict type refuses the stored form of its own enums and dataclasses.
_READING: dict[str, Any] = {"strict": False}
if "by_name" in inspect.signature(TypeAdapter.validate_python).parameters:  # pydantic 2.11
    _READING["by_name"] = True


class ValueType:
    """The type `of`, which can be anything that a `TypeAdapter` takes. Raises `InvalidArgument`.

    It is pickled with its adapter: another process may be unable to build one, as it does not know
    the names in the annotations of a script's class."""

    def __init__(self, of: Any) -> None:
        self.of = of
        self.name: str = of.__name__ if isinstance(of, type) else repr(of)
        if isinstance(of, str):
            raise InvalidArgument(f"of must be a type, not the text {of!r}")
        try:
            self._adapter = _adapter_of_class(of) if isinstance(of, type) else _adapter(of)
        except NameError as error:
            raise InvalidArgument(
                f"the annotations of {self.name} name {error.name!r}, which is not defined here. "
                "Define the class in a module that can be imported here, or pass the handle from "
                "the process that defines it"
            ) from None
        except Exception as error:
            raise InvalidArgument(
                f"of must be a type that pydantic can validate, not {self.name}"
            ) from error

    def encode(self, value: Any, name: str) -> Any:
        """The plain value to store for the argument called `name`. Raises `InvalidArguments`."""
        try:
            valid = self._adapter.validate_python(value)
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            raise self._invalid(name, error) from None
        # Pydantic does not check instances, such as those of dataclasses. Reading them back does,
        # and it gives equal values one stored form: 3.0 for `price=3`.
        stored = self._dump(valid, name)
        try:
            read = self._adapter.validate_python(stored, **_READING)
        except Exception as error:  # noqa: BLE001 - as above
            raise self._invalid(name, error) from None
        _check_kept(valid, read, name)
        return self._dump(read, name)

    def decode(self, stored: Any) -> Any:
        """The value for a stored one. Raises `UnreadableValue`."""
        try:
            return self._adapter.validate_python(stored, **_READING)
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            raise UnreadableValue(
                f"a stored value is not a valid {self.name}: {_problems(error)}. This error has it "
                "as .stored; a handle without of= can read, replace or remove such values",
                stored,
            ) from None

    def _dump(self, value: Any, name: str) -> Any:
        try:
            dump = self._adapter.dump_python
            return _plain(dump(value, by_alias=False, round_trip=True, warnings=False))
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            raise InvalidArguments(f"{name} cannot be stored as {self.name}: {error}") from None

    def _invalid(self, name: str, error: Exception) -> InvalidArguments:
        return InvalidArguments(f"{name} is not a valid {self.name}: {_problems(error)}")


def _adapter(of: Any) -> TypeAdapter[Any]:
    _repair_dataclasses(of, set())
    adapter = TypeAdapter(of)
    if not getattr(adapter, "pydantic_complete", True):  # since pydantic 2.10, it fails later
        adapter.rebuild(_types_namespace={})
    return adapter


# Other types are not cached: `int | str` equals `str | int`, but may validate differently.
_adapter_of_class = lru_cache(maxsize=128)(_adapter)


def _repair_dataclasses(annotation: Any, seen: set[int]) -> None:
    """Ray pickles the classes of a script by value. The fields of such a dataclass arrive with a
    copy of `dataclasses.MISSING`, which pydantic takes for a default. Put the original back."""
    if id(annotation) in seen:
        return
    seen.add(id(annotation))
    parts = [get_origin(annotation), *get_args(annotation)]
    if isinstance(annotation, type):
        for field in getattr(annotation, "__dataclass_fields__", {}).values():
            for name in ("default", "default_factory", "kw_only"):
                if type(getattr(field, name)) is type(dataclasses.MISSING):
                    setattr(field, name, dataclasses.MISSING)
            parts.append(field.type)
        parts += getattr(annotation, "__annotations__", {}).values()
    for part in parts:
        _repair_dataclasses(part, seen)


def _problems(error: Exception) -> str:
    """Why validation failed. It leaves out the values, which may be confidential."""
    if not isinstance(error, ValidationError):
        return format_error(error)
    return "; ".join(
        f"{'.'.join(map(str, each['loc']))}: {each['msg']}" if each["loc"] else each["msg"]
        for each in error.errors()[:_PROBLEMS_SHOWN]
    )


def _plain(value: Any) -> Any:
    """A dumped value as a plain one. Paths, URLs and the like get the form that they have in JSON.
    Raises `ValueError` and `TypeError`."""
    if type(value) in ATOMS:
        return value
    if isinstance(value, dict):
        return {_plain(key): _plain(each) for key, each in value.items()}
    for kind in (list, tuple, *_SETS):
        if isinstance(value, kind):
            return kind(map(_plain, value))
    if isinstance(value, deque):
        return list(map(_plain, value))
    if isinstance(value, Enum):
        return _plain(value.value)
    if isinstance(value, Secret | SecretStr | SecretBytes):
        raise ValueError(
            f"it contains a {type(value).__name__}, and every client of the island could read it. "
            "To store it anyway, give the field a serializer that returns get_secret_value()"
        )
    value = native(value)
    if type(value) in ATOMS or type(value) is bytearray:
        return value
    found = normalized(value)
    return to_jsonable_python(value) if found is NotImplemented else found


def _fields(value: Any) -> dict[str, Any] | None:
    """The fields of a pydantic model or a dataclass; None for other values."""
    if isinstance(value, BaseModel):
        declared = {name: getattr(value, name, None) for name in type(value).model_fields}
        return declared | (value.model_extra or {})
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}
    return None


def _check_kept(given: Any, read: Any, place: str) -> None:
    """Raises `InvalidArguments` unless `read` has all that `given` has. A class's own `==` is not
    used: it may ignore fields, or compare identities."""
    fields = None if type(given) in ATOMS else _fields(given)
    if fields is not None:
        # `Box(…)` is read as a `Box[int]`, which pydantic derives from it.
        generic = getattr(read, "__pydantic_generic_metadata__", {}).get("origin")
        if type(given) not in (type(read), generic):
            raise InvalidArguments(
                f"{place} is of type {type(given).__name__}, but would be read back as "
                f"{type(read).__name__}. Name its class in the type; in a union, give each class a "
                "Literal field that tells them apart"
            )
        kept = _fields(read) or {}
        for name, each in fields.items():
            _check_kept(each, kept.get(name), f"{place}.{name}")
    elif isinstance(given, Mapping) and isinstance(read, Mapping) and len(given) == len(read):
        for (key, each), (kept_key, kept_value) in zip(given.items(), read.items(), strict=True):
            if key in read:  # a TypedDict has its own order
                kept_key, kept_value = key, read[key]
            _check_kept(key, kept_key, f"a key of {place}")
            _check_kept(each, kept_value, f"{place}[{key!r}]")
    elif isinstance(given, _SEQUENCES) and isinstance(read, _SEQUENCES) and len(given) == len(read):
        for index, pair in enumerate(zip(given, read, strict=True)):
            _check_kept(*pair, f"{place}[{index}]")
    elif not _is_kept(given, read):
        raise InvalidArguments(
            f"{place} would be read back as another value. Check that its type is declared, that "
            "it is not excluded, and that no validator or serializer changes it each time"
        )


def _is_kept(given: Any, read: Any) -> bool:
    """Whether a value without fields was read back as itself, or converted to its declared type."""
    try:
        if given == read:
            return True
        if isinstance(given, type(read)):  # NaN, or a time in the hour that a time zone repeats
            return same(_plain(given), _plain(read))
        return type(given) in _PLAIN and bool(
            TypeAdapter(type(read)).validate_python(given) == read
        )
    except Exception:  # noqa: BLE001 - `==` of an array, or a value that cannot be converted
        return False
