"""Snapshots of the mutable objects that an actor or a step's call refers to."""

import gc
import math
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum, auto
from functools import cached_property, partial
from itertools import chain
from operator import is_
from types import (
    BuiltinMethodType,
    CellType,
    FunctionType,
    MethodType,
    MethodWrapperType,
    SimpleNamespace,
)
from typing import Any, Final, NamedTuple

from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import touched_items
from paxos_ray.durable.transient import transient
from paxos_ray.durable.workflows.journal import (
    Version,
)
from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.user_code.database_rows import is_model
from paxos_ray.machines.user_code.digests.columns import MIN_ITEMS, grouped, rows_of
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS, EXTENDED

_ARRAY_PACKAGES: Final = "array", "numpy", "pandas"
_BY_VALUE: Final = ATOMS | EXTENDED
_CONTAINERS: Final = list, tuple, dict, set, frozenset, deque, bytearray, CellType


class Role(Enum):
    """How a workflow method holds an object."""

    STATE = auto()  # it is stored with the actor
    ARGUMENT = auto()  # it is data that was passed to a step
    VARIABLE = auto()  # a step's function captured it
    OTHER = auto()  # it belongs to an object that may change, such as a client


class Place(NamedTuple):
    """Where an object was found. `name` describes that to the user."""

    role: Role
    name: str = ""


_OTHER: Final = Place(Role.OTHER)


class _Column(NamedTuple):
    """Objects of one type, which are read together so that the work per object is done in C."""

    kind: type
    objects: list[Any]


class Snapshot:
    """Finds the mutable objects that a value refers to, and detects changes to them.

    A snapshot looks into built-in containers, arrays, functions and instances of the user's
    classes. Other objects, such as a library's clients, are opaque.

    Other threads may change the objects while they are read.

    Args:
        actor_class: The class of the run's actor. Its package counts as the user's code.
        max_size: A snapshot with a greater `size` finds all objects, but may miss `changes`.
    """

    def __init__(self, actor_class: type, max_size: float = math.inf) -> None:
        self._actor_class = actor_class
        self._max_size = max_size
        self._unstored: dict[type, set[str] | None] = {}
        self._visited: dict[int, Any] = {}
        self._contents: dict[int, list[Any]] = {}
        self._columns: list[tuple[_Column, Place, list[int], list[Any]]] = []
        self.size = 0
        """The number of references that the objects contain."""
        self.places: dict[int, Place] = {}
        """The place of each mutable object, by ID."""
        self.actors: list[Any] = []
        """The instances of the actor's class that calls refer to. `add_actor` looks into one."""
        self.has_array = False
        """Whether a call refers to an array. It may be a view of the actor's, and is not read."""

    def add_call(self, call: Any, step_name: str) -> None:
        """Add everything that a step's function and arguments refer to."""
        with suppress(Exception):  # an odd class must not pause a run
            argument = Place(Role.ARGUMENT, f"an argument of {step_name}")
            self._add((*call.args, *call.keywords.values()), argument)
            self._add(call.func, _OTHER)

    def add_actor(self, actor: Any) -> None:
        """Add an actor's state, including the items of its collections that the run has used."""
        self._visited[id(actor)] = actor
        self._remember(actor, Place(Role.STATE, "self"))
        with suppress(Exception):  # an odd class must not pause a run
            for name, value in self._attributes(actor).items():
                self._add(value, Place(Role.STATE, f"self.{name}"))

    def changes(self) -> Iterator[tuple[int, Place]]:
        """Yield the ID and place of each object that has changed since it was added."""
        for key, before in self._contents.items():
            value = self._visited[key]
            after = self._read(value)
            if after is None or _is_same(before, after):
                continue
            place = self.places[key]
            if place.name == "self":
                place = place._replace(name=f"self.{_changed_name(before, after)}")
            yield key, place
        for column, place, sizes, items in self._columns:
            with suppress(Exception):  # a record's `__getattr__` can raise anything
                changed = _changed_rows(sizes, items, *self._read_column(column))
                yield from ((id(column.objects[row]), place) for row in changed)

    def _add(self, root: Any, place: Place) -> None:
        pending = [(root, place)]
        while pending:
            value, place = pending.pop()
            kind = type(value)
            if kind in _BY_VALUE or id(value) in self._visited or id(value) in self.places:
                continue
            self._visited[id(value)] = value
            is_state = place.role is Role.STATE
            parts: Any = ()
            if kind is list or kind is dict:
                parts = self._remember(value, place)
            elif kind is _Column:
                kind = value.kind
                try:
                    parts = self._add_column(value, place if is_state or _is_data(kind) else _OTHER)
                except Exception:  # noqa: BLE001 - one odd record must not hide the others
                    pending += ((each, place) for each in value.objects)
            elif issubclass(kind, tuple | frozenset):
                parts = value
            elif kind in (MethodType, BuiltinMethodType, MethodWrapperType):
                parts = value.__self__, getattr(value, "__func__", None)
            elif kind is partial:
                parts = value.func, *value.args, *value.keywords.values()
            elif is_state and DurableCollection in kind.__mro__:
                parts = touched_items(value)
            elif kind is FunctionType:
                pending += () if is_state else _captured_by(value)
            elif issubclass(kind, self._actor_class) and not is_state:
                self.actors.append(value)
            elif _is_array(kind) and not is_state:
                self.has_array = True
            else:
                parts = self._remember(value, place if is_state or _is_data(kind) else _OTHER)
            if not _BY_VALUE.issuperset(map(type, parts)):
                inner = place if is_state or _is_data(kind) else _OTHER
                parts = parts if len(parts) < MIN_ITEMS else self._in_columns(parts)
                pending += ((part, inner) for part in parts)

    def _in_columns(self, values: Any) -> Iterator[Any]:
        """Yield a column for each type that allows one, and the other values individually."""
        kinds = set(map(type, values))
        groups = {kinds.pop(): values} if len(kinds) == 1 else grouped(values, map(type, values))
        for kind, objects in groups.items():
            if kind in (list, tuple, dict, set) or self._is_record(kind):
                yield _Column(kind, list(objects))
            elif kind not in _BY_VALUE:
                yield from objects

    def _is_record(self, kind: type) -> bool:
        """Return whether `_add` and `_read` look only at the attributes of a class's instances."""
        special = *_CONTAINERS, DurableCollection, self._actor_class
        with suppress(Exception):  # user code can raise anything
            is_special = kind in _BY_VALUE or issubclass(kind, special) or _is_array(kind)
            return not (
                is_special or self._unstored_names(kind) is None or self._has_own_state(kind)
            )
        return False

    def _add_column(self, column: _Column, place: Place) -> list[Any]:
        """Remember the objects that are new, and return what they contain."""
        kind, objects = column
        known = self._visited if kind is tuple else self.places
        ids = dict.fromkeys(map(id, objects), place)
        if len(ids) < len(objects) or not ids.keys().isdisjoint(known.keys()):
            objects[:] = {id(each): each for each in objects if id(each) not in known}.values()
            ids = dict.fromkeys(map(id, objects), place)
        if kind is tuple or (kind is dict and self.size > self._max_size):
            parts = gc.get_referents(*objects)  # it may omit keys that are strings
        else:
            sizes, parts = self._read_column(column)
            self._columns.append((column, place, sizes, parts))
            self.size += len(parts)
        known |= ids  # the column keeps the objects alive
        return parts

    def _read_column(self, column: _Column) -> tuple[list[int], list[Any]]:
        """Return each object's length, and the items of all objects, with any keys first."""
        kind, rows = column
        if kind is set:
            rows = list(map(partial(sorted, key=id), rows))
        elif kind is not list and kind is not dict:
            states: list[Any] = list(map(object.__getstate__, rows))
            if self._unstored_names(kind) or set(map(type, states)) != {dict}:
                states = [self._stored(kind, state) for state in states]
            rows = states
        values = () if kind is list or kind is set else map(dict.values, rows)
        # No other thread runs during one call, so the lengths match the items.
        items = list(chain(map(len, rows), chain.from_iterable(chain(rows, values))))
        return items[: len(rows)], items[len(rows) :]

    def _remember(self, value: Any, place: Place) -> list[Any]:
        if (content := self._read(value)) is None:
            return []
        self._contents[id(value)] = content
        self.places[id(value)] = place
        self.size += len(content)
        return content

    def _read(self, value: Any) -> list[Any] | None:
        """Return the objects that a value directly contains, or None if it is opaque."""
        kind = type(value)
        if kind is list or kind is deque:
            return list(value)
        if kind is dict:
            return _flattened(value.copy())
        with suppress(Exception):  # user code can raise anything, and a cell may be empty
            if kind is CellType:
                return [value.cell_contents]
            if kind is bytearray or _is_array(kind):
                return [digest_of(value, Version.NAMED_FIELDS)]
            content = None if self._unstored_names(kind) is None else self._attributes(value)
            parts = [] if content is None else _flattened(content)
            if issubclass(kind, dict):
                return parts + _flattened(dict(value))
            if issubclass(kind, set):
                return parts + sorted(value, key=id)
            if issubclass(kind, list | deque):
                return parts + list(value)
            return None if content is None else parts
        return None

    def _attributes(self, value: Any) -> dict[str, Any]:
        """Return the attributes that are stored with an object, excluding caches."""
        kind = type(value)
        attributes = self._stored(kind, object.__getstate__(value))
        if self._has_own_state(kind):
            kept = value.__getstate__()
            kept = kept if isinstance(kept, dict) else {}
            # A class often stores None in place of a connection.
            attributes = {n: v for n, v in attributes.items() if v is not None and kept.get(n) is v}
        return attributes

    def _stored(self, kind: type, state: Any) -> dict[str, Any]:
        """Return the attributes in a result of `object.__getstate__`, excluding caches."""
        in_dict, in_slots = state if type(state) is tuple else (state, None)
        attributes = dict(in_dict or {}) | (in_slots or {})
        for name in self._unstored_names(kind) or ():
            attributes.pop(name, None)
        return attributes

    def _has_own_state(self, kind: type) -> bool:
        return type(kind.__getstate__) is FunctionType and self._is_users(kind.__getstate__)

    def _unstored_names(self, kind: type) -> set[str] | None:
        """Return the attributes that instances create on demand, or None if they are opaque."""
        if kind not in self._unstored:
            self._unstored[kind] = None
            is_plain = not (
                issubclass(kind, type | Enum)
                or is_model(kind)  # a row loads its columns on demand
                or type(kind.__reduce__) is FunctionType
            )
            is_open = kind is SimpleNamespace or (self._is_users(kind) and is_plain)
            if is_open or issubclass(kind, self._actor_class):
                members = (each for base in kind.__mro__ for each in vars(base).copy().items())
                lazy = cached_property, transient
                self._unstored[kind] = {name for name, it in members if type(it) in lazy}
        return self._unstored[kind]

    def _is_users(self, definition: Any) -> bool:
        module = str(definition.__module__)
        package = self._actor_class.__module__.partition(".")[0]
        return is_user_module(module) or module.partition(".")[0] == package != "paxos_ray"


def _captured_by(function: FunctionType) -> Iterator[tuple[Any, Place]]:
    """Yield an inner function's variables. A decorator's, such as its cache, may change."""
    if "<" in function.__qualname__:
        cells = function.__closure__ or ()
        for name, cell in zip(function.__code__.co_freevars, cells, strict=True):
            yield cell, Place(Role.VARIABLE, f"the variable `{name}`")
        yield (function.__defaults__, function.__kwdefaults__), _OTHER


def _is_array(kind: type) -> bool:
    return str(kind.__module__).partition(".")[0] in _ARRAY_PACKAGES and hasattr(kind, "__len__")


def _is_data(kind: type) -> bool:
    return issubclass(kind, _CONTAINERS) or is_dataclass(kind)


def _flattened(mapping: dict[Any, Any]) -> list[Any]:
    return [*mapping, *mapping.values()]


def _is_same(before: list[Any], after: list[Any]) -> bool:
    if len(before) != len(after):
        return False
    return all(map(is_, before, after)) or all(map(_is_same_value, before, after))


def _is_same_value(one: Any, other: Any) -> bool:
    return one is other or (type(one) is type(other) and type(one) in _BY_VALUE and one == other)


def _changed_rows(
    sizes: list[int], items: list[Any], new_sizes: list[int], new_items: list[Any]
) -> list[int]:
    """Return the indexes of the objects that differ between two results of `_read_column`."""
    if sizes == new_sizes and _is_same(items, new_items):
        return []
    # The objects' values follow their keys. Lists and sets have none, and get empty rows.
    before = map(list, rows_of(items, sizes * 2))
    after = map(list, rows_of(new_items, new_sizes * 2))
    rows = enumerate(map(_is_same, before, after))
    return sorted({row % len(sizes) for row, is_same in rows if not is_same})


def _changed_name(*contents: list[Any]) -> str:
    """Return the name of an attribute that differs between two contents of an object."""
    before, after = (
        dict(zip(each[: len(each) // 2], each[len(each) // 2 :], strict=False)) for each in contents
    )
    names = (n for n in before | after if not _is_same_value(before.get(n, ...), after.get(n, ...)))
    return str(next(names, "__dict__"))
