"""Finds what a function's code refers to and assigns to, apart from its own variables."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import NamedTuple

_GLOBAL = frozenset(("LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME"))
_SETTERS = frozenset(("setattr", "delattr"))


class Stores(NamedTuple):
    """Names that code assigns to or deletes: `globals`, variables of functions `around` it, and
    attributes. Those in `attributes` may be of a class or a module; those in `of_locals` are of a
    local variable, which may refer to one. Attributes of `self` are in neither. `any` says that the
    code uses `setattr` or `delattr`, which can change any attribute."""

    globals: frozenset[str]
    around: frozenset[str]
    attributes: frozenset[str]
    of_locals: frozenset[str]
    any: bool


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """This code, and that of its inner functions."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


@lru_cache(maxsize=4096)
def global_names(code: CodeType) -> tuple[str, ...]:
    """The global names that this code and its inner functions use, sorted."""
    used = (each for inner in nested_code(code) for each in dis.get_instructions(inner))
    return tuple(sorted({each.argval for each in used if each.opname in _GLOBAL}))


@lru_cache(maxsize=4096)
def stores(code: CodeType) -> Stores:
    """What this code and its inner functions assign to."""
    globals, around, attributes, of_locals = set[str](), set[str](), set[str](), set[str]()
    for inner in nested_code(code):
        instructions = list(dis.get_instructions(inner))
        for place, each in enumerate(instructions):
            if each.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
                globals.add(each.argval)
            elif each.opname in ("STORE_DEREF", "DELETE_DEREF") and each.argval in code.co_freevars:
                around.add(each.argval)
            elif each.opname in ("STORE_ATTR", "DELETE_ATTR"):
                owner = _owner(instructions, place)
                if owner is None or owner in inner.co_varnames[:1] or "__class__" in inner.co_names:
                    if owner != "self" or "__class__" in inner.co_names:
                        attributes.add(each.argval)
                else:
                    of_locals.add(each.argval)
    names = frozenset(globals), frozenset(around), frozenset(attributes), frozenset(of_locals)
    return Stores(*names, any(not _SETTERS.isdisjoint(each.co_names) for each in nested_code(code)))


def _owner(instructions: list[dis.Instruction], place: int) -> str | None:
    """The local variable at the beginning of an assignment's target, such as `item` in
    `item.tags.first`; None if it begins with something else, or cannot be found."""
    load = instructions[place - 1]  # right for a plain assignment to an attribute of a variable
    begins = _begin(instructions[place])
    if not load.opname.startswith("LOAD_FAST") and begins is not None:
        loads = (each for each in instructions if each.opname.startswith("LOAD_"))
        load = next((each for each in loads if _begin(each) == begins), load)
    if not load.opname.startswith("LOAD_FAST"):
        return None
    loaded = load.argval  # one instruction may load both the value and the variable
    return str(loaded[-1] if isinstance(loaded, tuple) else loaded)


def _begin(instruction: dis.Instruction) -> tuple[int, int] | None:
    at = instruction.positions
    if at is None or at.lineno is None or at.col_offset is None:
        return None
    return at.lineno, at.col_offset
