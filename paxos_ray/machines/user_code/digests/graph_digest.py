"""Digests of object graphs of any depth, for comparing two values in one process.

A `StructureReader` recurses, so it fails on a long chain that pickle can store. It also numbers the
objects in a cycle as it finds them, which depends on the order of sets. This reader instead encodes
each object without its parts, and then combines the encodings along the references.
"""

import gc
from collections import defaultdict
from hashlib import blake2b
from typing import Any, override
from weakref import WeakSet

from paxos_ray.machines.user_code.digests.structural_digest import (
    ATOM_ENCODERS,
    DIGEST_BYTES,
    StructureReader,
)


class GraphReader(StructureReader):
    """Computes one digest. Shared values are treated like equal values, even in a cycle."""

    def __init__(self) -> None:
        super().__init__(cyclic=False, deep=False)
        self._values: list[Any] = []  # by number
        self._references: list[list[int]] = []  # the numbers of each value's parts

    def digest(self, root: Any) -> bytes:
        """Return a value's digest."""
        self._values.append([root])
        labels = []
        for value in self._values:  # the list grows
            self._references.append([])
            labels.append(self._parts(value))
        cyclic = self._label_trees(labels)
        # Each round extends the labels by one more reference. Once that separates no more objects,
        # the labels describe the whole graph.
        kinds: set[bytes] = set()
        while True:
            for number, label in [(each, self._label(each, labels)) for each in cyclic]:
                labels[number] = label
            count, kinds = len(kinds), {labels[each] for each in cyclic}
            if len(kinds) == count:
                return _hash(labels[0], sorted(kinds))

    @override
    def of(self, value: Any) -> bytes:
        """Encode an atom, or record a reference from the value that is being read."""
        if (encode := ATOM_ENCODERS.get(type(value))) is not None:
            return encode(value)
        number = self._numbers.setdefault(id(value), len(self._values))
        if number == len(self._values):
            self._values.append(value)
        self._references[-1].append(number)
        return b"*"

    @override
    def _object(self, value: Any) -> bytes:
        if isinstance(value, set | frozenset | WeakSet):  # its reduction lists the members in order
            attributes = {} if isinstance(value, WeakSet) else value.__getstate__()
            return b"S" + self.of((type(value), frozenset(value))) + self._state(attributes)
        try:
            return super()._object(value)
        except TypeError:  # only cloudpickle can reduce it, as with a view of a dict
            return b"?" + self.of((type(value), gc.get_referents(value)))

    def _label_trees(self, labels: list[bytes]) -> list[int]:
        """Complete the labels of the values that lead to no cycle, and return the other values."""
        holders = defaultdict(list)
        for number, parts in enumerate(self._references):
            for part in parts:
                holders[part].append(number)
        missing = list(map(len, self._references))
        ready = [number for number, count in enumerate(missing) if not count]
        for number in ready:  # the list grows
            labels[number] = self._label(number, labels)
            for holder in holders.pop(number, ()):
                missing[holder] -= 1
                if not missing[holder]:
                    ready.append(holder)
        return [number for number, count in enumerate(missing) if count]

    def _label(self, number: int, labels: list[bytes]) -> bytes:
        parts = [labels[part] for part in self._references[number]]
        if type(self._values[number]) in (set, frozenset):
            parts.sort()
        return _hash(labels[number], parts)


def _hash(label: bytes, parts: list[bytes]) -> bytes:
    return blake2b(b"".join((label, *parts)), digest_size=DIGEST_BYTES).digest()
