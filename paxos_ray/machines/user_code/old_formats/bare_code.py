"""Loads *bare* code, and finds the functions in a pickle that this Python version cannot run.

Bare code was pickled by cloudpickle alone, as releases up to 0.18 mostly did. It has no source
text, and does not name its Python version. See `stored_code`.
"""

from contextlib import suppress
from functools import lru_cache
from io import BytesIO
from types import CodeType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.user_code.layouts import InertUnpickler
from paxos_ray.machines.user_code.stored_code import PYTHON, is_generated, stub_for

_FIRST_OPCODES_OF_3_14: Final = frozenset((34, 60, 69, 97, 128))
"""The opcodes that code from Python 3.14 can start with. None starts code from 3.11 to 3.13.

Bare code does not name its Python, but no release that wrote it supported a later one.
"""


class BareCode(NamedTuple):
    """The arguments that cloudpickle stores for `CodeType`."""

    argcount: int
    posonlyargcount: int
    kwonlyargcount: int
    nlocals: int
    stacksize: int
    flags: int
    bytecode: bytes
    constants: tuple[Any, ...]
    names: tuple[str, ...]
    varnames: tuple[str, ...]
    filename: str
    name: str
    qualname: str
    firstlineno: int
    linetable: bytes
    exceptiontable: bytes
    freevars: tuple[str, ...]
    cellvars: tuple[str, ...]

    @property
    def python(self) -> str:
        """The Python version that compiled the code, as far as the bytecode shows."""
        return "3.14" if self.bytecode[0] in _FIRST_OPCODES_OF_3_14 else "3.13 or earlier"


def load_bare_code(*fields: Any) -> CodeType:
    """Stand in for `CodeType` in a pickle."""
    bare = BareCode(*fields)
    if bare.python == PYTHON:
        return CodeType(*fields)
    content = structural_digest(fields)
    return stub_for(bare.qualname, bare.freevars, bare.python, content, (CodeType, fields))


def has_bare_bytecode(packed: bytes) -> bool:
    """Return whether a pickle contains bare code."""
    return b"\x8c\x08CodeType\x94" in packed and b"_builtin_type" in packed


def missing_functions(packed: bytes) -> list[str]:
    """Return the qualified names of the functions that cannot run after `packed` is loaded.

    `packed` may consist of several pickles.
    """
    # Annotations are stored as values, but a named tuple also keeps their unused function.
    needed = (name for name in stubs_in(packed) if not name.endswith("__annotate__"))
    return [name for name in needed if not is_generated(name)]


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
