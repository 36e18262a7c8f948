"""Converts between a handle's `of` type and the plain values that the island stores.

A value is stored as pydantic dumps it in Python mode, keyed by field name. It is rejected unless it
can be read back intact. Only handles with `of` import this module.
"""

import dataclasses
from collections import deque
from collections.abc import Mapping
from enum import Enum
from functools import lru_cache
from typing import Any

from pydantic import BaseModel, Secret, SecretBytes, SecretStr, TypeAdapter, ValidationError
from pydantic_core import to_jsonable_python

from paxos_ray.handles.typed import UnreadableValue
from paxos_ray.machines.errors import InvalidArguments, InvalidClass, format_error
from paxos_ray.machines.user_code.annotations import repair_classes_in
from paxos_ray.machines.values.checks import native
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.scalar_types import ATOMS, EXTENDED, normalized
from paxos_ray.wire.errors import InvalidArgument

_SEQUENCES = (list, tuple, deque)
_SETS = (set, frozenset)
_PLAIN = ATOMS | EXTENDED | {bytearray, dict, list, tuple, *_SETS}
_MAX_PROBLEMS_SHOWN = 5

# Not strict, because a strict type rejects the stored form of its own enums and dataclasses.
_READ_OPTIONS: dict[str, Any] = {"strict": False, "by_name": True}


class ValueType:
    """A handle's `of` type, which can be anything that `TypeAdapter` accepts.

    Raises `InvalidArgument` for other types. The adapter is pickled along with the type. Another
    process may be unable to build one, because it cannot resolve the annotations of a class defined
    in a script.
    """

    def __init__(self, of: Any) -> None:
        self.of = of
        self.name: str = of.__name__ if isinstance(of, type) else repr(of)
        if isinstance(of, str):
            raise InvalidArgument(f"of must be a type, not the text {of!r}")
        try:
            self._adapter = _adapter_of_class(of) if isinstance(of, type) else _adapter(of)
        except InvalidClass as error:
            raise InvalidArgument(str(error)) from None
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
        """Convert the argument `name` to a plain value to store. Raises `InvalidArguments`."""
        try:
            valid = self._adapter.validate_python(value)
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            raise self._invalid(name, error) from None
        # Pydantic does not validate existing instances, such as dataclass instances. Reading them
        # back does, and it also normalizes equal values to one stored form: 3.0 for `price=3`.
        stored = self._dump(valid, name)
        try:
            restored = self._adapter.validate_python(stored, **_READ_OPTIONS)
        except Exception as error:  # noqa: BLE001 - as above
            raise self._invalid(name, error) from None
        _check_round_trip(valid, restored, name)
        return self._dump(restored, name)

    def decode(self, stored: Any) -> Any:
        """Convert a stored value to this type. Raises `UnreadableValue`."""
        try:
            return self._adapter.validate_python(stored, **_READ_OPTIONS)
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
    repair_classes_in(of)
    adapter = TypeAdapter(of)
    if not adapter.pydantic_complete:  # pydantic defers the error
        adapter.rebuild(_types_namespace={})
    return adapter


# Other types are not cached: `int | str` equals `str | int`, but may validate differently.
_adapter_of_class = lru_cache(maxsize=128)(_adapter)


def _problems(error: Exception) -> str:
    """Describe why validation failed, omitting the values, which may be confidential."""
    if not isinstance(error, ValidationError):
        return format_error(error)
    return "; ".join(
        f"{'.'.join(map(str, problem['loc']))}: {problem['msg']}"
        if problem["loc"]
        else problem["msg"]
        for problem in error.errors()[:_MAX_PROBLEMS_SHOWN]
    )


def _plain(value: Any) -> Any:
    """Convert a dumped value to a plain value.

    Paths, URLs and similar types use their JSON form. Raises `ValueError` or `TypeError`.
    """
    if type(value) in ATOMS:
        return value
    if isinstance(value, dict):
        return {_plain(key): _plain(part) for key, part in value.items()}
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
    extended = normalized(value)
    return to_jsonable_python(value) if extended is NotImplemented else extended


def _fields(value: Any) -> dict[str, Any] | None:
    """Return the fields of a pydantic model or dataclass, or None for other values."""
    if isinstance(value, BaseModel):
        declared = {name: getattr(value, name, None) for name in type(value).model_fields}
        return declared | (value.model_extra or {})
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    return None


def _check_round_trip(value: Any, copy: Any, place: str) -> None:
    """Raise `InvalidArguments` if the round-tripped `copy` is missing part of `value`.

    A class's own `==` is not used, because it may ignore fields or compare by identity.
    """
    fields = None if type(value) in ATOMS else _fields(value)
    if fields is not None:
        # `Box(…)` is read as a `Box[int]`, which pydantic derives from it.
        generic = getattr(copy, "__pydantic_generic_metadata__", {}).get("origin")
        if type(value) not in (type(copy), generic):
            raise InvalidArguments(
                f"{place} is of type {type(value).__name__}, but would be read back as "
                f"{type(copy).__name__}. Name its class in the type; in a union, give each class a "
                "Literal field that tells them apart"
            )
        copied_fields = _fields(copy) or {}
        for name, part in fields.items():
            _check_round_trip(part, copied_fields.get(name), f"{place}.{name}")
    elif isinstance(value, Mapping) and isinstance(copy, Mapping) and len(value) == len(copy):
        for (key, part), (copied_key, copied_part) in zip(value.items(), copy.items(), strict=True):
            if key in copy:  # a TypedDict has its own order
                copied_key, copied_part = key, copy[key]
            _check_round_trip(key, copied_key, f"a key of {place}")
            _check_round_trip(part, copied_part, f"{place}[{key!r}]")
    elif isinstance(value, _SEQUENCES) and isinstance(copy, _SEQUENCES) and len(value) == len(copy):
        for index, pair in enumerate(zip(value, copy, strict=True)):
            _check_round_trip(*pair, f"{place}[{index}]")
    elif not _round_trips(value, copy):
        raise InvalidArguments(
            f"{place} would be read back as another value. Check that its type is declared, that "
            "it is not excluded, and that no validator or serializer changes it each time"
        )


def _round_trips(value: Any, copy: Any) -> bool:
    """Return whether a value without fields was read back unchanged or as its declared type."""
    try:
        if value == copy:
            return True
        if isinstance(value, type(copy)):  # NaN, or a time in the hour that a time zone repeats
            return same(_plain(value), _plain(copy))
        return type(value) in _PLAIN and bool(
            TypeAdapter(type(copy)).validate_python(value) == copy
        )
    except Exception:  # noqa: BLE001 - `==` of an array, or a value that cannot be converted
        return False
