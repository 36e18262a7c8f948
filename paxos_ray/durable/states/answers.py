"""Loads the responses that a deployment's code receives, using that code's classes.

An ordinary program has one class per name. A host has one for each version it has loaded, plus one
more if it imported the file.
"""

import re
from collections.abc import Iterable, Sequence
from functools import partial
from io import BytesIO
from typing import Any

from paxos_ray.durable.states.loaded_code import LoadedCode
from paxos_ray.machines.pickling.by_value import (
    Catalogue,
    Key,
    class_of_caller,
    key_of,
    load_class,
    pack,
    using,
)
from paxos_ray.machines.pickling.changed_classes import RowMatcher
from paxos_ray.machines.pickling.converted import reduce_converted
from paxos_ray.machines.pickling.layouts import OUTLINE_START
from paxos_ray.machines.pickling.outlines import error_stand_in, is_outline, is_stand_in
from paxos_ray.machines.pickling.unpickling import Unpickler, loads_in_place

_OUTLINE = re.compile(re.escape(OUTLINE_START))  # a memoryview has no `find`


class AnswerLoader:
    """The `Receiver` for `code`.

    `meets_versions` is true if the code's runs can be pinned. Values from newer or older code are
    then routine and are checked more strictly.
    """

    def __init__(self, code: LoadedCode, meets_versions: bool) -> None:
        self._code = code
        self._meets_versions = meets_versions
        self._catalogue = Catalogue({}, code.catalogue.application)
        self._catalogue.find_successor = self._find
        self._others: dict[Key, type] = {}  # classes that the code does not define

    def load(self, packed: bytes, buffers: Sequence[memoryview] = ()) -> Any:
        """See `Receiver`."""
        loader = RowMatcher(self._catalogue)
        loader.refuses_renames = self._meets_versions
        loader.buffers = buffers
        value = loader.load(packed)
        loader.drop_removed()
        return value

    def load_large(self, packed: memoryview, *, buffers: Sequence[memoryview]) -> Any:
        """See `Receiver`."""
        if self._catalogue.application is not None or _OUTLINE.search(packed):
            return self.load(bytes(packed), buffers)
        if not self._meets_versions:
            return loads_in_place(packed, buffers=buffers)
        loader = Unpickler(BytesIO(packed), buffers=buffers)
        value = loader.load()
        parts: Iterable[Any] = loader.memo.copy().values()
        if any(isinstance(part, type) and self._is_foreign(part) for part in parts):
            return self.load(pack(value, reduce=reduce_converted))
        return value

    def _find(self, key: Key, packed: bytes) -> type:
        cls = self._code.find_class(key) or self._others.get(key)
        if cls is None and is_outline(packed):
            cls = error_stand_in(packed, self._code.find_class)
        if cls is None:
            load = partial(load_class, known=self._code.known_class)
            with using(None):
                cls = class_of_caller(key, packed, load)
                cls = self._code.known_class(key_of(cls)) or cls  # its module may have another name
                # Such as a new subclass of an old error.
                if any(map(self._is_foreign, cls.__mro__)):
                    cls = load(packed)
            if not is_stand_in(cls):  # the next stand-in may have more fields
                cls = self._others.setdefault(key, cls)
        return cls

    def _is_foreign(self, cls: type) -> bool:
        return self._code.known_class(key_of(cls)) not in (None, cls)
