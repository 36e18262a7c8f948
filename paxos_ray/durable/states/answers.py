"""Loads the answers that the code of a deployment gets, with the classes of that code.

A program has one class of each name. A host has one for each version that it has loaded, and one
more for a file that it has imported.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Sequence
from functools import partial
from io import BytesIO
from typing import Any

from paxos_ray.durable.states.class_table import ClassTable
from paxos_ray.machines.pickling.by_value import (
    Catalogue,
    Key,
    class_of_caller,
    key_of,
    load_class,
    pack,
    using,
)
from paxos_ray.machines.pickling.changed_classes import FieldMatcher
from paxos_ray.machines.pickling.converted import reduce_converted


class AnswerLoader:
    """The `Receiver` of the code in this `table`. If its runs can be pinned, it `meets_versions`:
    values of newer or older code are then no exception, and are checked more closely."""

    def __init__(self, table: ClassTable, meets_versions: bool) -> None:
        self._table = table
        self._meets_versions = meets_versions
        self._catalogue = Catalogue({})
        self._catalogue.find_successor = self._find
        self._others: dict[Key, type] = {}  # by names that the table lacks

    def load(self, packed: bytes) -> Any:
        """See `Receiver`."""
        loader = FieldMatcher(self._catalogue)
        loader.refuses_renames = self._meets_versions
        value = loader.load(packed)
        loader.drop_removed()
        return value

    def load_large(self, packed: memoryview, *, buffers: Sequence[memoryview]) -> Any:
        """See `Receiver`."""
        if not self._meets_versions:
            return pickle.loads(packed, buffers=buffers)
        loader = pickle.Unpickler(BytesIO(packed), buffers=buffers)
        value = loader.load()
        parts: Iterable[Any] = loader.memo.copy().values()
        if any(isinstance(part, type) and self._is_foreign(part) for part in parts):
            return self.load(pack(value, reduce=reduce_converted))
        return value

    def _find(self, key: Key, packed: bytes) -> type:
        cls = self._table.find(key) or self._others.get(key)
        if cls is None:
            load = partial(load_class, known=self._table.classes.get)
            with using(None):
                cls = class_of_caller(key, packed, load)
                cls = self._table.classes.get(key_of(cls), cls)  # its module may have another name
                if any(map(self._is_foreign, cls.__mro__)):  # such as a new kind of an old error
                    cls = load(packed)
            cls = self._others.setdefault(key, cls)
        return cls

    def _is_foreign(self, cls: type) -> bool:
        return self._table.classes.get(key_of(cls), cls) is not cls
