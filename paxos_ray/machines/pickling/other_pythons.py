"""Keeps bytecode from crossing between a gateway's client and an island on another Python version.

Running another version's bytecode can crash a process. While `other_pythons` is not empty, this
process therefore sends code as `by_name.reduce_code` does, and rejects bytecode that it receives.
"""

import pickle
import sys
from collections.abc import Sequence
from io import BytesIO
from typing import Any

other_pythons: set[str] = set()
"""The Python versions of the islands that this process calls, except for its own."""


def without_bytecode(module: str, name: str, found: Any) -> Any:
    """Return what an unpickler has `found` for a name, made unable to create a code object."""
    if name != "_builtin_type" or not module.endswith("cloudpickle.cloudpickle"):
        return found

    def builtin_type(type_name: str) -> Any:
        if type_name == "CodeType":
            raise pickle.UnpicklingError(
                f"the value contains a class or function that was compiled by the island's Python "
                f"{' or '.join(sorted(other_pythons))}, but this process runs Python "
                f"{sys.version_info.major}.{sys.version_info.minor}. Import the module that "
                "defines the class, use plain values, or use the same Python version"
            )
        return found(type_name)

    return builtin_type


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        return without_bytecode(module, name, super().find_class(module, name))


def load_received(packed: bytes, buffers: Sequence[memoryview] = ()) -> Any:
    """Unpickle a value that an island may have pickled."""
    if other_pythons:
        return _Unpickler(BytesIO(packed), buffers=buffers).load()
    return pickle.loads(packed, buffers=buffers)
