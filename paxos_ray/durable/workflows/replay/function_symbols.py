"""The names and constants that identify a lambda, which has no name of its own.

Bytecode differs between Python versions, and so does the way in which compilers group constants.
"""

import dis
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType
from typing import Any, Final

from paxos_ray.machines.user_code.bytecode import nested_code

_CACHED: Final = 1024
_LOADS: Final = frozenset(("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"))
_PLAIN: Final = str, int, float


@lru_cache(maxsize=_CACHED)
def portable_symbols(code: CodeType) -> frozenset[str]:
    """Return the symbols for journal version 5 and later, which ignore all grouping."""
    symbols = set[str]()
    for inner in nested_code(code):
        symbols.update(inner.co_names)
        for load in _loads(inner):
            # Compilers add and drop empty strings in f-strings.
            symbols.update(ascii(each) for each in _leaves(load.argval) if each != "")
    return frozenset(symbols)


@lru_cache(maxsize=_CACHED)
def compiled_symbols(code: CodeType, is_before_3_14: bool) -> frozenset[object]:
    """Return the symbols for earlier journals: only the constants that are loaded one by one.

    Python 3.14 groups the bounds of a slice, and earlier versions group the keys of a dict.
    """
    symbols = set[object]()
    for inner in nested_code(code):
        symbols.update(inner.co_names)
        grouped = _constant_keys(inner) if is_before_3_14 else ()
        for load in _loads(inner):
            if is_before_3_14 and _has_slice(load.argval):
                symbols.update(_leaves(load.argval))
            elif type(load.argval) in _PLAIN and load.offset not in grouped:
                symbols.add(load.argval)
    return frozenset(symbols)


def _loads(code: CodeType) -> Iterator[dis.Instruction]:
    return (each for each in dis.get_instructions(code) if each.opname in _LOADS)


def _leaves(constant: Any) -> Iterator[Any]:
    if type(constant) is slice:
        constant = constant.start, constant.stop, constant.step
    if type(constant) in (tuple, frozenset):
        for each in constant:
            yield from _leaves(each)
    elif type(constant) in _PLAIN:
        yield constant


def _has_slice(constant: Any) -> bool:
    return type(constant) is slice or (type(constant) is tuple and slice in map(type, constant))


def _constant_keys(code: CodeType) -> set[int]:
    """Return the offsets that load the keys of dicts that have several keys, all constant."""
    offsets = set[int]()
    stack: list[int | None] | None = []  # the offset that loaded each item, if it is a constant
    jumps: dict[int, list[int | None]] = {}
    for each in dis.get_instructions(code):
        if (joining := jumps.pop(each.offset, None)) is not None:
            pairs = zip(joining, joining if stack is None else stack, strict=False)
            stack = [one if one == other else None for one, other in pairs]
        if stack is None:  # an exception handler
            continue
        if each.opname == "BUILD_MAP" and (count := each.arg or 0) > 1:
            if None not in (keys := stack[-2 * count :: 2]):
                offsets.update(key for key in keys if key is not None)
        if each.jump_target is not None:
            jumps[each.jump_target] = _after(stack, each, jump=True)
        is_last = each.opname.startswith(("JUMP_", "RETURN_VALUE", "RERAISE"))
        stack = None if is_last else _after(stack, each, jump=False)
    return offsets


def _after(stack: list[int | None], step: dis.Instruction, jump: bool) -> list[int | None]:
    """Return the stack of `_constant_keys` after an instruction."""
    if step.opname in _LOADS:
        return [*stack, step.offset]
    effect = dis.stack_effect(step.opcode, step.arg, jump=jump)
    after = [*stack, *[None] * effect][: len(stack) + effect]
    has_result = not step.opname.startswith(("POP_", "STORE_", "JUMP_", "NO", "EXTENDED_ARG"))
    return [*after[:-1], None] if after and has_result else after
