"""Finds the names that a function's code uses, imports and assigns to."""

import dis
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.util import resolve_name
from types import CellType, CodeType, FunctionType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.user_modules import is_user_module

_GLOBAL = frozenset(("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME"))

CACHED: Final[Any] = type(lru_cache(len))
"""The type of a `functools.cache` function."""

_SETTERS = frozenset(("setattr", "delattr"))


class Assignments(NamedTuple):
    """The names that code assigns to or deletes, excluding attributes of `self`.

    Attributes:
        globals: Global variables.
        nonlocals: Variables of enclosing functions.
        attributes: Attributes that may belong to a class or module.
        of_locals: Attributes of local variables, which may refer to a class or module.
        by_setattr: Whether the code uses `setattr` or `delattr`, which can change any attribute.
    """

    globals: frozenset[str]
    nonlocals: frozenset[str]
    attributes: frozenset[str]
    of_locals: frozenset[str]
    by_setattr: bool


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and its nested functions' code objects."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def names_in(code: CodeType) -> set[str]:
    """Return the names of the globals and attributes that code and its nested functions use."""
    return {name for inner in nested_code(code) for name in inner.co_names}


def closure_of(function: FunctionType) -> dict[str, CellType]:
    """Return the cells of a function's closure, by the names of their variables."""
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def in_file(code: CodeType, file: str) -> CodeType:
    """Return a copy of code in which it and its nested functions have this file name."""
    constants = (in_file(c, file) if type(c) is CodeType else c for c in code.co_consts)
    return code.replace(co_filename=file, co_consts=tuple(constants))


def without_positions(value: object) -> object:
    """Return code or a constant in a form that compares everything but source positions."""
    if isinstance(value, CodeType):
        counts = value.co_argcount, value.co_posonlyargcount, value.co_kwonlyargcount
        names = value.co_names, value.co_varnames, value.co_freevars, value.co_cellvars
        constants = without_positions(value.co_consts)
        return value.co_code, value.co_exceptiontable, value.co_flags, counts, names, constants
    if isinstance(value, tuple | frozenset):
        return type(value)(map(without_positions, value))
    # NaN != NaN, and 1 == True
    return repr(value) if isinstance(value, float | complex | bool) else value


def imported_by(code: CodeType, package: str | None) -> Iterator[str]:
    """Yield the user modules that code in `package` imports, and the names imported."""
    for inner in nested_code(code):
        if dis.opmap["IMPORT_NAME"] not in inner.co_code[::2]:  # far quicker than disassembling
            continue
        instructions = [e for e in dis.get_instructions(inner) if e.opname != "EXTENDED_ARG"]
        for index, instruction in enumerate(instructions):
            if instruction.opname == "IMPORT_NAME":
                level, names = (each.argval for each in instructions[index - 2 : index])
                with suppress(ImportError):  # a relative import outside any package
                    module = resolve_name("." * level + instruction.argval, package)
                    if is_user_module(module.partition(".")[0]):
                        yield from (module, *(f"{module}.{name}" for name in names or ()))


@lru_cache(maxsize=4096)
def global_names(code: CodeType) -> tuple[str, ...]:
    """Return the sorted global names that this code and its nested functions use."""
    used = (each for inner in nested_code(code) for each in dis.get_instructions(inner))
    return tuple(sorted({each.argval for each in used if each.opname in _GLOBAL}))


@lru_cache(maxsize=4096)
def assignments(code: CodeType) -> Assignments:
    """Return the names that this code and its nested functions assign to."""
    globals, nonlocals, attributes, of_locals = set[str](), set[str](), set[str](), set[str]()
    for inner in nested_code(code):
        instructions = list(dis.get_instructions(inner))
        for index, instruction in enumerate(instructions):
            if instruction.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
                globals.add(instruction.argval)
            elif (
                instruction.opname in ("STORE_DEREF", "DELETE_DEREF")
                and instruction.argval in code.co_freevars
            ):
                nonlocals.add(instruction.argval)
            elif instruction.opname in ("STORE_ATTR", "DELETE_ATTR"):
                owner = _owner(instructions, index)
                if owner is None or owner in inner.co_varnames[:1] or "__class__" in inner.co_names:
                    if owner != "self" or "__class__" in inner.co_names:
                        attributes.add(instruction.argval)
                else:
                    of_locals.add(instruction.argval)
    names = frozenset(globals), frozenset(nonlocals), frozenset(attributes), frozenset(of_locals)
    return Assignments(*names, not _SETTERS.isdisjoint(names_in(code)))


def _owner(instructions: list[dis.Instruction], index: int) -> str | None:
    """Return the local variable at the root of an assignment target.

    For `item.tags.first`, this is `item`. Returns None if the root is something else or cannot be
    found.
    """
    load = instructions[index - 1]  # correct for a simple `variable.attribute = value`
    start = _source_start(instructions[index])
    if not load.opname.startswith("LOAD_FAST") and start is not None:
        loads = (each for each in instructions if each.opname.startswith("LOAD_"))
        load = next((each for each in loads if _source_start(each) == start), load)
    if not load.opname.startswith("LOAD_FAST"):
        return None
    loaded = load.argval  # one instruction may load both the value and the variable
    return str(loaded[-1] if isinstance(loaded, tuple) else loaded)


def _source_start(instruction: dis.Instruction) -> tuple[int, int] | None:
    span = instruction.positions
    if span is None or span.lineno is None or span.col_offset is None:
        return None
    return span.lineno, span.col_offset


def methods_in(cls: type) -> Iterator[FunctionType]:
    """Yield the functions in a class body, with their decorators unwrapped."""
    for member in vars(cls).copy().values():
        function = member.__func__ if isinstance(member, staticmethod | classmethod) else member
        layers = []  # from the outermost decorator inward
        while isinstance(function, FunctionType) and function not in layers:
            layers.append(function)
            function = vars(function).get("__wrapped__")
        if layers:
            yield layers[-1]
