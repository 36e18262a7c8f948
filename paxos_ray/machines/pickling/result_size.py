"""Measures a method's result identically on every citizen, unlike its pickle's length."""

from typing import Any

from paxos_ray.machines.pickling.structural_digest import StructureReader, read_with
from paxos_ray.machines.pickling.user_modules import is_user_module

CLASS_BYTES = 4 << 10
"""The nominal size of a user class, whose code appears once in a result's pickle."""

_VALUE_BYTES = 8


def result_size(value: Any) -> int:
    """Estimate the size of a value's pickle, in bytes.

    Shared parts count each time they occur, because sharing can differ between citizens. Raises the
    same errors as `structural_digest`.
    """
    reader, _ = read_with(_SizeReader, value)
    return reader.size + CLASS_BYTES * len(reader.class_names)


class _SizeReader(StructureReader):
    def __init__(self, *, cyclic: bool, deep: bool) -> None:
        super().__init__(cyclic=cyclic, deep=deep)
        self.size = 0
        self.class_names: set[str] = set()
        self._sizes: dict[bytes, int] = {}  # keyed by encoding, for values that are not read again

    def of(self, value: Any) -> bytes:
        """See `StructureReader.of`. Adds the value's size to `size`."""
        before, kind = self.size, type(value)
        encoded = super().of(value)
        if kind is str:
            self.size += _VALUE_BYTES + len(value.encode("utf-8", "surrogatepass"))
        elif kind is bytes or kind is bytearray:
            self.size += _VALUE_BYTES + len(value)
        elif kind is int:
            self.size += _VALUE_BYTES + value.bit_length() // 8
        else:
            self.size = before + self._sizes.setdefault(encoded, _VALUE_BYTES + self.size - before)
        return encoded

    def _tensor(self, value: Any) -> None:
        """Use the reduction: a tensor's pickle holds its entire storage, even for a small view."""

    def _class(self, cls: type) -> bytes:
        if is_user_module(cls.__module__):
            self.class_names.add(cls.__name__)
        return super()._class(cls)
