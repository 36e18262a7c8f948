"""Copies arguments and events as plain values. Errors name the unconvertible part.

Other numeric and string types, such as numpy's, become built-in types. Datetimes with a named time
zone get a fixed UTC offset. Subclasses of list, tuple, dict and set, such as `defaultdict`, become
their base types.

There are two copy functions because the rules differ. `converted` enforces the limits for stored
values and preserves shared references, so a small argument stays small. `copy_for_event` runs on
the citizens, limits only the depth, and raises errors that are replicated.
"""

import dataclasses
import pickle
from collections.abc import Iterable
from enum import Enum
from typing import Any

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.values.checks import native
from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, MAX_PARTS, size_of
from paxos_ray.machines.values.reprs import describe_key
from paxos_ray.machines.values.scalar_types import ATOMS, EXTENDED, is_normalized, normalized

MAX_EVENT_DEPTH = 100
"""The maximum nesting depth of a published value."""

_COLLECTIONS = frozenset((list, tuple, dict, set, frozenset))

_ADVICE_BY_METHOD = {
    "to_dict": "use its .to_dict()",  # pandas
    "tolist": "use its .tolist()",  # numpy
    "model_dump": "use its .model_dump()",  # pydantic
}
_GENERAL_ADVICE = (
    "use numbers, texts, bytes, dates, times, timedeltas, decimals, UUIDs, True, False and None, "
    "and lists, tuples, sets and dicts of them"
)

DURABLE_COLLECTIONS = "paxos_ray.durable.collections."
"""The module prefix of `DurableList` and `DurableDict`, which this layer cannot import."""


def converted(value: Any, name: str, depth: int = MAX_DEPTH) -> tuple[Any, bool]:
    """Return a plain copy of `value`, and whether it contains any extended types.

    `name` identifies the value in errors, and `depth` is its maximum nesting depth. Raises
    `InvalidArguments` if a part cannot be converted: "value['eta'][3] is of type complex, …".
    """
    size = size_of(value, depth)
    if size is not None:
        copy = value if type(value) in ATOMS else pickle.loads(pickle.dumps(value, protocol=5))
        return copy, size[3]
    try:
        plain = _Conversion().convert(value, depth)
    except _Unconvertible as error:
        raise InvalidArguments(f"{error.role}{name}{error.place} {error.reason}") from None
    except _OverLimit:
        size = None
    else:
        size = size_of(plain, depth)
    if size is None:
        raise InvalidArguments(
            f"{name} is too large: it may be nested {depth} deep, and have {MAX_PARTS:,} parts and "
            f"{MAX_BYTES >> 20} MiB"
        )
    return plain, size[3]


def is_about_model(error: BaseException | None) -> bool:
    """Return whether an error came from converting a dataclass, enum or pydantic model.

    `InvalidArguments` has no field for this, because a method may keep the error in the replicated
    state, which must be the same in all releases.
    """
    while isinstance(error, InvalidArguments):
        error = error.__context__
    kind = type(error.value if isinstance(error, _Unconvertible) else None)
    return issubclass(kind, Enum) or dataclasses.is_dataclass(kind) or hasattr(kind, "model_dump")


def copy_for_event(value: Any, name: str, extended: bool) -> Any:
    """Copy a value that an object publishes. `name` identifies it in errors.

    If `extended` is true (feature level 2 and later), the value may contain dates, times, decimals
    and UUIDs, and other numeric types, such as numpy's, become built-in types. Raises
    `InvalidArguments`.
    """
    if type(value) is tuple and ATOMS.issuperset(map(type, value)):
        return value
    try:
        return _copy(value, MAX_EVENT_DEPTH, extended)
    except TypeError as error:
        if extended:
            return converted(value, name, MAX_EVENT_DEPTH)[0]
        # This message must not change, because at level 1 a method may catch the error and store
        # it.
        raise InvalidArguments(f"what is published is a plain value: {error}") from None


def _copy(value: Any, depth: int, extended: bool) -> Any:
    """Copy a plain value. Raises `TypeError` if it is not plain or exceeds `depth`."""
    kind = type(value)
    if kind in ATOMS or (extended and kind in EXTENDED and is_normalized(value)):
        return value
    if kind is bytearray:
        return value.copy()
    if not depth:
        raise TypeError("it is nested too deeply")
    if kind not in _COLLECTIONS:
        raise TypeError(f"{kind.__name__} is not a plain value")
    depth -= 1
    # Recursing for every number and string would be several times slower.
    if kind is dict:
        return {
            key if type(key) in ATOMS else _copy(key, depth, extended): part
            if type(part) in ATOMS
            else _copy(part, depth, extended)
            for key, part in value.items()
        }
    return kind([part if type(part) in ATOMS else _copy(part, depth, extended) for part in value])


class _OverLimit(Exception):
    """The value has too many parts, or is nested too deeply."""


class _Unconvertible(Exception):
    """The part at `place` cannot be converted.

    If `role` is set, the culprit is a key or member of that part. `value` is the part if its type
    is the problem.
    """

    def __init__(self, reason: str, value: Any = None) -> None:
        super().__init__(reason)
        self.reason, self.value, self.place, self.role = reason, value, "", ""


class _Conversion:
    """Converts one argument. An object that occurs in it twice is converted once."""

    def __init__(self) -> None:
        self._parts = 0
        # Maps an ID to the object and its conversion. Keeping the object prevents ID reuse.
        self._converted: dict[int, tuple[Any, Any]] = {}

    def convert(self, value: Any, depth: int) -> Any:
        """Convert `value` to a plain value. Raises `_Unconvertible` or `_OverLimit`."""
        self._parts += 1
        if self._parts > MAX_PARTS:
            raise _OverLimit
        plain = native(value)
        if type(plain) in ATOMS:
            return plain
        if isinstance(value, bytearray):
            return bytearray(value)
        if type(value).__module__.startswith(DURABLE_COLLECTIONS):
            value = value.copy() if hasattr(value, "copy") else list(value)  # views have no `copy`
        if not isinstance(value, (dict, list, tuple, set, frozenset)):
            return _extended_value(value)
        if depth <= 0:
            raise _OverLimit
        cached = self._converted.get(id(value))
        if cached is None:
            cached = self._converted[id(value)] = (value, self._collection(value, depth - 1))
        return cached[1]

    def _collection(self, value: Any, depth: int) -> Any:
        if isinstance(value, dict):
            return {
                self._part(key, depth, role="a key of "): self._part(part, depth, key)
                for key, part in value.items()
            }
        if isinstance(value, (set, frozenset)):
            members = [self._part(part, depth, role="a member of ") for part in value]
            return set(members) if isinstance(value, set) else frozenset(members)
        items = [self._part(part, depth, index) for index, part in enumerate(value)]
        return items if isinstance(value, list) else tuple(items)

    def _part(self, value: Any, depth: int, place: Any = None, role: str = "") -> Any:
        """Convert the collection item at `place`, or a key or member if `role` is given."""
        try:
            return self.convert(value, depth)
        except _Unconvertible as error:
            error.place = "" if role else f"[{describe_key(place)}]{error.place}"
            error.role = role or error.role
            raise


def _extended_value(value: Any) -> Any:
    """Normalize a date or other extended type, or raise `_Unconvertible`."""
    try:
        result = normalized(value)
    except ValueError as error:
        raise _Unconvertible(f"cannot be stored: {error}") from None
    except TypeError:  # a subclass without the fields, such as pandas' NaT
        result = NotImplemented
    if result is NotImplemented:
        kind = type(value)
        module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
        problem = f"is of type {module}{kind.__qualname__}, which cannot be stored"
        raise _Unconvertible(f"{problem}; {_advice_for(value)}", value)
    return result


def _advice_for(value: Any) -> str:
    """Return the hint to include in the error for a non-plain value."""
    for name, advice in _ADVICE_BY_METHOD.items():
        if hasattr(type(value), name):
            return advice
    if isinstance(value, Enum):
        return "use its .value"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return "use dataclasses.asdict()"
    return "use list()" if isinstance(value, Iterable) else _GENERAL_ADVICE
