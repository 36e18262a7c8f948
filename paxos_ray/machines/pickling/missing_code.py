"""Finds the functions in a pickle that cannot run on this Python version, without loading it."""

from contextlib import suppress
from functools import lru_cache
from io import BytesIO
from typing import Any

from paxos_ray.machines.pickling.layouts import InertUnpickler
from paxos_ray.machines.pickling.stored_code import PYTHON, BareCode, is_generated_name


def missing_functions(packed: bytes) -> list[str]:
    """Return the qualified names of the functions that cannot run after `packed` is loaded.

    `packed` may consist of several pickles.
    """
    # Annotations are stored as values, but a named tuple also keeps their unused function.
    needed = (name for name in stubs_in(packed) if not name.endswith("__annotate__"))
    return [name for name in needed if not is_generated_name(name)]


@lru_cache(maxsize=256)
def stubs_in(packed: bytes) -> tuple[str, ...]:
    """Return the names of the functions that load as stubs, even if they are then regenerated."""
    reader = _Reader(BytesIO(packed))
    with suppress(Exception):  # `EOFError` after the last one
        while True:
            reader.load()
    return tuple(dict.fromkeys(reader.missing))


class _Reader(InertUnpickler):
    def __init__(self, file: BytesIO) -> None:
        super().__init__(file)
        self.missing: list[str] = []

    def find_class(self, module: str, name: str) -> Any:
        match module.partition(".")[0], name:
            case "paxos_ray", "load_code":
                return self._note
            case "paxos_ray", "resolve":
                return self._note_class
            case "cloudpickle" | "ray", "_builtin_type":
                other = super().find_class(module, name)
                return lambda kind: self._note_bare if kind == "CodeType" else other
        return super().find_class(module, name)

    def _note(self, name: str, text: str, _free: Any, python: str, _bytecode: bytes) -> None:
        if python != PYTHON and not text:
            self.missing.append(name)

    def _note_class(self, module: str, name: str, packed: bytes) -> Any:
        self.missing += stubs_in(packed)
        return super().find_class(module, name)

    def _note_bare(self, *fields: Any) -> None:
        bare = BareCode(*fields)
        if "recursive_repr.<locals>." in bare.qualname or "_tuple_new" in bare.names:
            return  # it is regenerated along with the methods that have a generated name
        if bare.python != PYTHON:
            self.missing.append(bare.qualname)
