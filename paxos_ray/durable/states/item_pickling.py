"""Pickling for collection items, which pick up new code the same way actor state does.

A class that is not deployed by name is stored with its code, which is far larger than most items.
Each collection therefore stores that code once, under its own key, and items refer to the key.

A turn pickles every mutable item that it used, and test-loads those that changed. Each item is a
pickle of its own, so most of that time would go into deciding again how to write the same classes
and functions. One `ItemReducer` therefore writes all the items of a collection.
"""

import copyreg
import pickle
import sys
from contextlib import suppress
from functools import cache, lru_cache, partial
from hashlib import blake2b
from io import BytesIO
from types import FunctionType
from typing import Any, Final, NamedTuple, override

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.table import ItemTable
from paxos_ray.durable.data.values import MESSAGE_BYTES, too_large
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_pickling import StateLoader, state_digest, stored_code
from paxos_ray.durable.states.state_reducer import StateReducer
from paxos_ray.machines.actors.schema.item_rows import StoredItem
from paxos_ray.machines.errors import (
    CannotSnapshot,
    MigrationFailed,
    NoContext,
    TurnCancelled,
    format_error,
)
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import Catalogue, ValueReducer, code_in_pickles, resolve
from paxos_ray.machines.user_code.changed_classes import FieldMatcher
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.user_code.reducer import based_on_cloudpickle
from paxos_ray.machines.values.scalar_types import ATOMS

_NUMERIC_CODES: Final = "?bhilqBHILQefdFD"
_LARGE_ITEM_BYTES: Final = 4_096


class _CodeKey(NamedTuple):
    key: str
    code: bytes


class ItemPickler:
    """The `ItemCodec` of a deployment."""

    def __init__(self, client: Client, code: ActorClass) -> None:
        self._client = client
        self._class = code
        self.version = code.generation

    def load(
        self,
        item: StoredItem,
        table: ItemTable,
        migration: FieldMatcher | None,
        loaders: dict[object, Any],
    ) -> Any:
        """Load an item, which may be missing fields during a `migration`.

        Implements `ItemCodec.load`. Raises `MigrationFailed`.
        """
        try:
            if not self._class.needs_loader(item.packed):
                value = pickle.loads(item.packed)
            else:
                key = table, item.version
                loader = loaders.pop(key, None) or self._loader(item, table, is_copy=False)
                with home.set(self._client):
                    value = (loader.load if migration else loader.load_complete)(item.packed)
                if loader.is_reusable:
                    loaders[key] = loader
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
        pickler = based_on_cloudpickle(ItemReducer)(self._class.catalogue, self._class.reducer)
        trial: StateLoader | None = None
        try:
            with home.set(self._client):
                for key, value in table.touched.items():
                    packed, used = pickler.pack(value)
                    if self._is_unchanged(table, key, packed, is_query, pickler):
                        continue
                    changed[key] = packed
                    if used is not None:  # test-load it while the call can still be rolled back
                        classes |= used
                        if trial is None or not trial.is_reusable:
                            trial = self._class.loader(self.version, True, classes.__getitem__)
                        trial.load(packed)
        except Exception as error:  # noqa: BLE001 - pickling can raise anything
            why = f"a {type(value).__name__} cannot be stored as an item of a collection"
            raise CannotSnapshot(f"{why}: {format_error(error)}") from None
        largest = max(map(len, changed.values()), default=0)
        if largest > MESSAGE_BYTES:
            raise too_large("the call was undone: an item of a collection has", largest)
        new_classes = {key: code for key, code in classes.items() if not table.exists(key)}
        return changed | new_classes

    def _loader(self, item: StoredItem, table: ItemTable, is_copy: bool) -> StateLoader:
        def code_of(key: str) -> bytes:
            return table.stored(key).packed if table.exists(key) else b""

        return self._class.loader(item.version, is_copy, code_of)

    def _is_unchanged(
        self, table: ItemTable, key: str, packed: bytes, is_query: bool, pickler: ItemReducer
    ) -> bool:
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
            repacked, _ = pickler.pack(before)
            if repacked == packed:
                return True
            return is_query and state_digest(before) == state_digest(value)
        return False


@lru_cache(maxsize=256)
def _key_of_code(cls: type) -> str:
    """Return the key for a class's code. It ignores the pickle, which varies between processes."""
    description = ascii((key_of(cls), layout_of(cls)))
    return "c" + blake2b(description.encode(), digest_size=8).hexdigest()


class _NumpyParts(NamedTuple):
    """What NumPy's pickles consist of: values of these types, and the makers with these IDs."""

    array: type | None = None
    types: frozenset[type] = frozenset()
    maker_ids: frozenset[int] = frozenset()


_NO_NUMPY: Final = _NumpyParts()


@cache
def _numpy_parts() -> _NumpyParts:
    numpy = sys.modules["numpy"]
    array = numpy.zeros(1)
    reductions = array.__reduce_ex__(5), array.__reduce__(), array[0].__reduce__()
    makers = numpy.ndarray, numpy.dtype, *(maker for maker, *_ in reductions)
    dtypes = list(map(numpy.dtype, _NUMERIC_CODES))
    types = frozenset((*map(type, dtypes), *(dtype.type for dtype in dtypes)))
    return _NumpyParts(numpy.ndarray, types, frozenset(map(id, makers)))


class ItemReducer(ValueReducer):
    """Pickles items in one thread, and remembers how it wrote each class and function."""

    globals_ref: dict[int, Any]  # cloudpickle's

    def __init__(self, catalogue: Catalogue, reducer: StateReducer) -> None:
        self._file = BytesIO()
        super().__init__(self._file, partial(_reduce_part, catalogue, reducer), None)
        self.known = catalogue
        self.ordinary: set[type] = set()
        self._reducer = reducer
        self._named: dict[int, tuple[Any, Any]] = {}  # classes and functions with their reductions
        self._used: dict[str, bytes] | None = None  # see `pack`
        self._numpy = _NO_NUMPY  # until an item shows that the program uses NumPy

    def pack(self, value: Any) -> tuple[bytes, dict[str, bytes] | None]:
        """Return an item's pickle, and the code that it refers to, by key.

        The latter is None if the item contains only built-in values and NumPy's numbers. Such an
        item can always be loaded.
        """
        self._used = None
        try:
            self.dump(value)
            return self._file.getvalue(), self._used
        finally:
            if self._file.tell() > _LARGE_ITEM_BYTES:
                self.memo = {}  # or each later `clear_memo` would wipe this item's large table
            self.clear_memo()
            self.globals_ref.clear()
            self._file.seek(0)
            self._file.truncate()

    @override
    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if self._used is None:
            array, types, maker_ids = self._numpy
            if id(value) in maker_ids:
                return value.__qualname__  # as pickle would, after a slow search of the table
            if array is None and kind.__module__ == "numpy":
                array, types, _ = self._numpy = _numpy_parts()
            if kind in types or (kind is array and not self._reducer.reduce(value, is_item=True)):
                return NotImplemented if kind in copyreg.dispatch_table else value.__reduce_ex__(5)
            self._used = {}
        if kind in self.ordinary:
            return value.__reduce_ex__(5)
        if named := self._named.get(id(value)):
            return named[1]
        if kind is _CodeKey:
            self._used[value.key] = value.code
            return stored_code, (value.key,)
        reduced = super().reducer_override(value)
        if kind is FunctionType or isinstance(value, type):
            if reduced is NotImplemented or reduced[0] is resolve:
                self._named[id(value)] = value, reduced
            if value in self._reducer.skipped() and value not in self.dispatch_table:
                self.ordinary.add(value)
        return reduced


def _reduce_part(catalogue: Catalogue, reducer: StateReducer, part: Any) -> tuple[Any, ...] | None:
    """Reduce a part of an item as in a state, except that a class refers to its code by key."""
    if isinstance(part, DurableCollection):
        raise TypeError(
            f"it refers to a {type(part).__name__}, or to an object such as its actor that "
            "has one, and collections cannot be nested. Use "
            'its copy(), or one DurableDict with keys such as "room/7", or more actors'
        )
    reduced = reducer.reduce(part, is_item=True)
    if reduced is None and (code := code_in_pickles(part, catalogue)):
        return resolve, (*key_of(part), _CodeKey(_key_of_code(part), code))
    return reduced
