"""Pickling for collection items, which pick up new code the same way actor state does.

A class that is not deployed by name is stored with its code, which is far larger than most items.
Each collection therefore stores that code once, under its own key, and items refer to the key.

Items that contain only built-in values and NumPy's numbers have a fast path.
A turn pickles every mutable item that it used, and test-loads those that changed. For a replay
buffer, most of that time would go into looking for user code in the functions that rebuild arrays.
The standard pickler writes the same bytes for these items, and they can always be loaded.
"""

import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache, partial
from hashlib import blake2b
from io import BytesIO
from typing import Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.table import ItemTable
from paxos_ray.durable.data.values import MESSAGE_BYTES, plain_pickle, too_large
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_pickling import state_digest, stored_code
from paxos_ray.machines.actors.schema.item_rows import StoredItem
from paxos_ray.machines.errors import (
    CannotSnapshot,
    MigrationFailed,
    NoContext,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import code_in_pickles, pack, resolve
from paxos_ray.machines.user_code.changed_classes import FieldMatcher
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.values.scalar_types import ATOMS

_NUMERIC_CODES: Final = "?bhilqBHILQefdFD"


class _CodeKey(NamedTuple):
    key: str


class ItemPickler:
    """The `ItemCodec` of a deployment."""

    def __init__(self, client: Client, code: ActorClass) -> None:
        self._client = client
        self._class = code
        self.version = code.generation

    def load(self, item: StoredItem, table: ItemTable, migration: FieldMatcher | None) -> Any:
        """Load an item, which may be missing fields during a `migration`.

        Implements `ItemCodec.load`. Raises `MigrationFailed`.
        """
        try:
            if not self._class.needs_loader(item.packed):
                value = pickle.loads(item.packed)
            else:
                loader = self._loader(item, table, is_copy=False)
                with home.set(self._client):
                    value = (loader.load if migration else loader.load_complete)(item.packed)
                if migration is not None:
                    migration.take_over(loader)
                elif item.version < self._class.types.since:
                    self._class.types.check(value, item.version)
            for check in table.checks.values() if migration is None else ():
                check(value, item.version)
            return value
        except NoContext, TurnCancelled:
            raise
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            raise MigrationFailed(
                f"an item of a collection of this {self._class.name} cannot be loaded: "
                f"{format_error(error)}. It is kept: deploy code that can load it. A migration can "
                "set new fields, except in a NamedTuple, and `Old = New` keeps a renamed class"
            ) from None

    def pack_changed(self, table: ItemTable, is_query: bool) -> dict[str, bytes]:
        """See `ItemCodec.pack_changed`. Raises `CannotSnapshot`, `TooLarge`."""
        changed: dict[str, bytes] = {}
        classes: dict[str, bytes] = {}
        fast = ArrayItemPickler(partial(self._class.reducer.reduce, is_item=True))
        try:
            with home.set(self._client):
                for key, value in table.touched.items():
                    used: dict[str, bytes] = {}
                    plain = fast.pack(value)
                    packed = self._pack(value, used) if plain is None else plain
                    if self._is_unchanged(table, key, packed, is_query):
                        continue
                    if plain is None:  # test-load it while the call can still be rolled back
                        trial = self._class.loader(
                            self.version, is_copy=True, code_of=used.__getitem__
                        )
                        trial.load(packed)
                    changed[key] = packed
                    classes |= used
        except Exception as error:  # noqa: BLE001 - pickling can raise anything
            why = f"a {type(value).__name__} cannot be stored as an item of a collection"
            raise CannotSnapshot(f"{why}: {format_error(error)}") from None
        largest = max(map(len, changed.values()), default=0)
        if largest > MESSAGE_BYTES:
            raise too_large("the call was undone: an item of a collection has", largest)
        new_classes = {key: code for key, code in classes.items() if not table.exists(key)}
        return changed | new_classes

    def _loader(self, item: StoredItem, table: ItemTable, is_copy: bool) -> FieldMatcher:
        def code_of(key: str) -> bytes:
            return table.stored(key).packed if table.exists(key) else b""

        return self._class.loader(item.version, is_copy, code_of)

    def _pack(self, value: Any, classes: dict[str, bytes]) -> bytes:
        """Pickle an item, adding the code that it refers to into `classes`."""

        def reduce(part: Any) -> tuple[Any, ...] | None:
            if type(part) is _CodeKey:
                return stored_code, tuple(part)
            if isinstance(part, DurableCollection):
                raise TypeError(
                    f"it refers to a {type(part).__name__}, or to an object such as its actor that "
                    "has one, and collections cannot be nested. Use "
                    'its copy(), or one DurableDict with keys such as "room/7", or more actors'
                )
            reduced = self._class.reducer.reduce(part, is_item=True)
            if reduced is not None:
                return reduced
            code = code_in_pickles(part, self._class.catalogue)
            if not code:
                return None
            key = _key_of_code(part)
            classes[key] = code
            return resolve, (*key_of(part), _CodeKey(key))

        return pack(value, self._class.catalogue, reduce)

    def _is_unchanged(self, table: ItemTable, key: str, packed: bytes, is_query: bool) -> bool:
        """Return whether an item still has its stored value.

        Equal values can have different pickles, and new code can change a pickle's meaning. When in
        doubt, the item is stored again. A query cannot store anything, so it compares more
        thoroughly. Sets the table's `has_outdated` if a turn other than a query converted the item.
        """
        old = table.stored(key)
        value = table.touched[key]
        if not old.packed or type(value) in ATOMS:
            return packed == old.packed
        if old.version == self.version and old.packed == packed:
            return True
        with suppress(Exception):  # the old item may be incompatible with the code
            loader = self._loader(old, table, is_copy=True)
            before = loader.load_complete(old.packed)
            if loader.has_converted and not is_query:  # a field may have been set to its default
                table.has_outdated = True
                return False
            repacked = plain_pickle(before) or self._pack(before, {})
            if repacked == packed:
                return True
            return is_query and state_digest(before) == state_digest(value)
        return False


@lru_cache(maxsize=256)
def _key_of_code(cls: type) -> str:
    """Return the key for a class's code. It ignores the pickle, which varies between processes."""
    description = ascii((key_of(cls), layout_of(cls)))
    return "c" + blake2b(description.encode(), digest_size=8).hexdigest()


class _OtherValue(Exception):
    pass


class _NumpyParts(NamedTuple):
    """What NumPy's pickles consist of: values of these types, and the makers with these IDs."""

    array: type | None = None
    types: frozenset[type] = frozenset()
    maker_ids: frozenset[int] = frozenset()


@cache
def _numpy_parts() -> _NumpyParts:
    numpy = sys.modules["numpy"]
    array = numpy.zeros(1)
    reductions = array.__reduce_ex__(5), array.__reduce__(), array[0].__reduce__()
    makers = numpy.ndarray, numpy.dtype, *(maker for maker, *_ in reductions)
    dtypes = list(map(numpy.dtype, _NUMERIC_CODES))
    types = frozenset((*map(type, dtypes), *(dtype.type for dtype in dtypes)))
    return _NumpyParts(numpy.ndarray, types, frozenset(map(id, makers)))


class ArrayItemPickler(pickle.Pickler):
    """Pickles such items in one thread. `reduce` sees each array, and can veto the fast path."""

    def __init__(self, reduce: Callable[[Any], object]) -> None:
        self._buffer = BytesIO()
        super().__init__(self._buffer, 5)
        self._reduce = reduce
        self._parts = _NumpyParts()  # until an item shows that the program uses NumPy

    def pack(self, value: Any) -> bytes | None:
        """Return an item's pickle, or None if it contains any other kind of value."""
        try:
            self.dump(value)
            return self._buffer.getvalue()
        except _OtherValue:
            return None
        finally:
            self.clear_memo()
            self._buffer.seek(0)
            self._buffer.truncate()

    def reducer_override(self, value: Any) -> Any:
        """See `pickle.Pickler`. Not called for plain values."""
        kind = type(value)
        array, types, maker_ids = self._parts
        if kind in types or id(value) in maker_ids:
            return NotImplemented
        if kind is array and self._reduce(value) is None:
            return NotImplemented
        if array is None and kind.__module__ == "numpy":
            self._parts = _numpy_parts()
            return self.reducer_override(value)
        raise _OtherValue
