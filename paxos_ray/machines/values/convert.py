"""Converts arguments to plain values. Errors name the place of what cannot be converted.

Numbers and texts of other types, such as numpy's, become Python's own. Datetimes with a named time
zone get a fixed UTC offset. Instances of subclasses of list, tuple, dict and set, such as a
`defaultdict`, become instances of these.
"""

from __future__ import annotations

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
"""The maximum nesting of a published value."""

_COLLECTIONS = frozenset((list, tuple, dict, set, frozenset))

_INSTEAD = {
    "to_dict": "use its .to_dict()",  # pandas
    "tolist": "use its .tolist()",  # numpy
    "model_dump": "use its .model_dump()",  # pydantic
}
_VALUES = (
    "use numbers, texts, bytes, dates, times, timedeltas, decimals, UUIDs, True, False and None, "
    "and lists, tuples, sets and dicts of them"
)


def converted(value: Any, name: str, depth: int = MAX_DEPTH) -> tuple[Any, bool]:
    """Return a plain copy of `value`, and whether it contains any of the `extended` types.

    `name` is what errors call the value, and `depth` how deep it may be nested. Raises
    `InvalidArguments` for what cannot be converted: "value['eta'][3] is of type complex, …".
    """
    size = size_of(value, depth)
    if size is not None:
        copy = value if type(value) in ATOMS else pickle.loads(pickle.dumps(value, protocol=5))
        return copy, size[3]
    try:
        made = _Conversion().convert(value, depth)
    except _Refused as refused:
        raise InvalidArguments(f"{refused.of}{name}{refused.place} {refused.why}") from None
    except _TooMuch:
        size = None
    else:
        size = size_of(made, depth)
    if size is None:
        raise InvalidArguments(
            f"{name} is too large: it may be nested {depth} deep, and have {MAX_PARTS:,} parts and "
            f"{MAX_BYTES >> 20} MiB"
        )
    return made, size[3]


def copy_for_event(value: Any, name: str, extended: bool) -> Any:
    """A copy of a value that an object publishes; errors call it `name`.

    With `extended`, from feature level 2 on, it may contain dates, times, decimals and UUIDs, and
    numbers of other types, such as numpy's, become Python's own. Raises `InvalidArguments`.
    """
    if type(value) is tuple and ATOMS.issuperset(map(type, value)):
        return value
    try:
        return _copy(value, MAX_EVENT_DEPTH, extended)
    except TypeError as error:
        if extended:
            return converted(value, name, MAX_EVENT_DEPTH)[0]
        # This text must not change: at level 1 a method may catch the error and store its text.
        raise InvalidArguments(f"what is published is a plain value: {error}") from None


def _copy(value: Any, depth: int, extended: bool) -> Any:
    """Copy a plain value. Raises `TypeError` for anything else, or if it is nested deeper than
    `depth`."""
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
    # calling this function for each number and text, too, would take several times as long
    if kind is dict:
        return {
            key if type(key) in ATOMS else _copy(key, depth, extended): each
            if type(each) in ATOMS
            else _copy(each, depth, extended)
            for key, each in value.items()
        }
    return kind([each if type(each) in ATOMS else _copy(each, depth, extended) for each in value])


class _TooMuch(Exception):
    """The value has too many parts, or is nested too deeply."""


class _Refused(Exception):
    """Something cannot be converted: what is at `place`, or a key or member `of` that."""

    def __init__(self, why: str) -> None:
        super().__init__(why)
        self.why, self.place, self.of = why, "", ""


class _Conversion:
    """Converts one argument. An object that occurs in it twice is converted once."""

    def __init__(self) -> None:
        self._parts = 0
        # id -> the object and its conversion. The object is kept so that its id is not used again.
        self._known: dict[int, tuple[Any, Any]] = {}

    def convert(self, value: Any, depth: int) -> Any:
        """The plain value for `value`. Raises `_Refused`, `_TooMuch`."""
        self._parts += 1
        if self._parts > MAX_PARTS:
            raise _TooMuch
        plain = native(value)
        if type(plain) in ATOMS:
            return plain
        if isinstance(value, bytearray):
            return bytearray(value)
        if not isinstance(value, (dict, list, tuple, set, frozenset)):
            return _settled(value)
        if depth <= 0:
            raise _TooMuch
        known = self._known.get(id(value))
        if known is None:
            known = self._known[id(value)] = (value, self._collection(value, depth - 1))
        return known[1]

    def _collection(self, value: Any, depth: int) -> Any:
        if isinstance(value, dict):
            return {
                self._part(key, depth, of="a key of "): self._part(each, depth, key)
                for key, each in value.items()
            }
        if isinstance(value, (set, frozenset)):
            members = [self._part(each, depth, of="a member of ") for each in value]
            return set(members) if isinstance(value, set) else frozenset(members)
        items = [self._part(each, depth, index) for index, each in enumerate(value)]
        return items if isinstance(value, list) else tuple(items)

    def _part(self, value: Any, depth: int, place: Any = None, of: str = "") -> Any:
        """Convert what is at a `place` in a collection, or a key or member `of` it."""
        try:
            return self.convert(value, depth)
        except _Refused as refused:
            refused.place = "" if of else f"[{describe_key(place)}]{refused.place}"
            refused.of = of or refused.of
            raise


def _settled(value: Any) -> Any:
    """A date or another of the `extended` types. Raises `_Refused`."""
    try:
        found = normalized(value)
    except ValueError as error:
        raise _Refused(f"cannot be stored: {error}") from None
    except TypeError:  # one by inheritance that has no fields: pandas' NaT
        found = NotImplemented
    if found is NotImplemented:
        kind = type(value)
        module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
        what = f"is of type {module}{kind.__qualname__}, which cannot be stored"
        raise _Refused(f"{what}; {_instead(value)}")
    return found


def _instead(value: Any) -> str:
    """What to pass instead of a value that is not plain."""
    for name, use in _INSTEAD.items():
        if hasattr(type(value), name):
            return use
    if isinstance(value, Enum):
        return "use its .value"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return "use dataclasses.asdict()"
    return "use list()" if isinstance(value, Iterable) else _VALUES
