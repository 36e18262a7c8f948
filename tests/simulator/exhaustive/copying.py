"""Copies Legislators and checkers, and computes normal forms to tell states apart."""

import pickle
from collections import deque
from collections.abc import Callable, Mapping
from hashlib import blake2b
from io import BytesIO
from random import Random
from types import MappingProxyType
from typing import Any

from paxos_ray.core.government import Government
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Accept, Prepare, Synchronize, Write
from paxos_ray.core.position import Ballot, Position

SHARED = frozenset((Entry, Government, Synchronize, Write, Prepare, Accept))
"""Immutable types, whose values are shared by all copies of an object."""

PLAIN = frozenset((bool, bytes, int, type(None)))

IGNORED = frozenset(("_pulses", "patron", "random"))
"""Legislator attributes that are excluded from the normal form.

These are the number of pulses sent, the citizen to ask for a snapshot (the search installs
snapshots without asking), and the random number generator (see `ShortestDelay`).
"""

_NO_NAMES: Mapping[str, int] = MappingProxyType({})


class ShortestDelay:
    """A stand-in random number generator that always picks the shortest delay."""

    def randint(self, least: int, most: int) -> int:
        """Return `least`."""
        return least


_SHORTEST_DELAY = ShortestDelay()


class Copier:
    """Copies objects by pickling them, and computes their normal forms."""

    def __init__(self) -> None:
        self._shared: dict[int, tuple[Any, str]] = {}  # id() -> (value, normal form)
        self._forms: dict[str, str] = {}  # `repr` -> short name; there are only a few

    def freeze(self, value: Any) -> bytes:
        """Return a frozen copy, for `thaw`."""
        buffer = BytesIO()
        _SharingPickler(buffer, self).dump(value)
        return buffer.getvalue()

    def thaw(self, frozen: bytes) -> Any:
        """Return a new copy of a frozen value."""
        return _SharingUnpickler(BytesIO(frozen), self).load()

    def normal_form(self, value: Any, names: Mapping[str, int] = _NO_NAMES) -> object:
        """Return nested tuples that describe all that `freeze` copies, except for `IGNORED`.

        Each string that is a key of `names` is replaced by its number.
        """
        return _NormalForm(self, names).of(value)

    def share(self, value: Any) -> int:
        """Return a key for a value of a `SHARED` type."""
        key = id(value)
        if key not in self._shared:
            self._shared[key] = value, self._forms.setdefault(repr(value), f"#{len(self._forms)}")
        return key

    def shared(self, key: int) -> tuple[Any, str]:
        """Return the value with this key, and its normal form."""
        return self._shared[key]


class _SharingPickler(pickle.Pickler):
    def __init__(self, buffer: BytesIO, copier: Copier) -> None:
        super().__init__(buffer, protocol=5)
        self._copier = copier

    def persistent_id(self, value: Any) -> int | str | None:
        if type(value) in SHARED:
            return self._copier.share(value)
        return "random" if isinstance(value, (Random, ShortestDelay)) else None


class _SharingUnpickler(pickle.Unpickler):
    def __init__(self, buffer: BytesIO, copier: Copier) -> None:
        super().__init__(buffer)
        self._copier = copier

    def persistent_load(self, key: Any) -> Any:
        return _SHORTEST_DELAY if key == "random" else self._copier.shared(key)[0]


class _NormalForm:
    """A single traversal of an object graph."""

    def __init__(self, copier: Copier, names: Mapping[str, int]) -> None:
        self._copier = copier
        self._names = names
        self._slots: dict[int, int] = {}  # keyed by id(), since references may be cyclic

    def of(self, value: Any) -> object:
        kind = type(value)
        if kind is str:
            return self._names.get(value, value)
        if kind in PLAIN:
            return value
        if kind is Position or kind is Ballot:
            return tuple(value)
        if kind in SHARED:
            return self._copier.shared(self._copier.share(value))[1]
        if isinstance(value, (tuple, list, deque)):
            return tuple([self.of(item) for item in value])
        if isinstance(value, dict):
            items = [item for item in value.items() if item[0] not in IGNORED]
            return tuple([(self.of(key), self.of(item)) for key, item in items])
        if id(value) in self._slots:
            return "object", self._slots[id(value)]
        self._slots[id(value)] = len(self._slots)
        return kind.__name__, self.of(value.__getstate__())


class Table[T]:
    """Assigns numbers to values. Values with the same normal form share a number."""

    def __init__(self) -> None:
        self.values: list[T] = []
        self._numbers: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self.values)

    def number(self, form: object, make: Callable[[], T]) -> int:
        """Return the number for a normal form, calling `make` if the value is new."""
        digest = blake2b(repr(form).encode(), digest_size=16).digest()
        number = self._numbers.setdefault(digest, len(self.values))
        if number == len(self.values):
            self.values.append(make())
        return number
