"""Warns about constants that lose their identity when stored in actor state.

Stored state contains a copy of each constant. After an actor is reloaded, `self.state is OPEN` is
therefore False. So is `self.state == OPEN` if the constant's class has no `__eq__`.

Storing the constant by name would be only a partial fix, because arguments, results and migrations
also contain copies. Users get a warning instead: at deployment if the problem is visible in the
code, and otherwise from the host.
"""

import dis
from collections import defaultdict
from collections.abc import Hashable, Iterator
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.machines.user_code.bytecode import nested_code
from paxos_ray.machines.user_code.checks.class_survey import Survey
from paxos_ray.machines.user_code.reductions.process_values import is_generator, reduce_singleton
from paxos_ray.machines.user_code.user_modules import is_user_module

_COMPARISON_WARNING: Final = (
    "`{}` is stored as a copy, so comparing with it using {} is False after an actor is reloaded, "
    "and for arguments. Make it a member of an Enum, or store a string and compare it with =="
)

_COPIED_TYPES: Final = (object, str, bytes, float, tuple, frozenset, list, dict, set)


def storing_warning(value: Any, name: str) -> str | None:
    """Return a warning about storing the constant `name` if it differs from its copies."""
    if is_generator(value) and not reduce_singleton(value):
        return (
            f"{name} is stored as a copy, so actors repeat each other's random numbers after they "
            "are reloaded. Give each actor its own generator"
        )
    if _is_copied(value) and _equals_only_itself(value):
        return (
            f"{name} is stored as a copy, which neither equals the original nor changes with it "
            "after an actor is reloaded. Refer to it by name, or make it a member of an Enum"
        )
    return None


def differs_from_copies(value: Any) -> bool:
    """Return whether a value is, or can become, unequal to its copies."""
    is_mutable = not isinstance(value, Hashable)
    return _is_copied(value) and (is_mutable or _equals_only_itself(value))


def comparison_warnings(survey: Survey) -> Iterator[str]:
    """Yield a warning for each constant that is compared in a way that fails for a copy."""
    uses: dict[str, set[str]] = defaultdict(set)
    values: dict[str, Any] = {}
    for function in survey.functions:
        for name, use in _uses(function):
            uses[name].add(use)
            for namespace in _namespaces(function, survey):
                if name in namespace:
                    values.setdefault(name, namespace[name])
    for name, value in values.items():
        is_stored = "STORE_ATTR" in uses[name]
        is_compared_by_value = "COMPARE_OP" in uses[name]
        is_compared_by_identity = "IS_OP" in uses[name]
        # Arguments are copies too, but a bare `object()` is usually a sentinel for an omitted one.
        may_be_passed = is_compared_by_value and type(value) is not object
        if not (is_stored or may_be_passed) or not _is_copied(value):
            continue
        if _equals_only_itself(value) and (is_compared_by_value or is_compared_by_identity):
            yield _COMPARISON_WARNING.format(name, "`==` and `is`")
        elif is_compared_by_identity:
            yield _COMPARISON_WARNING.format(name, "`is`")


def _is_copied(value: Any) -> bool:
    """Return whether unpickling always creates a new object. A class can prevent that."""
    cls = type(value)
    if cls in _COPIED_TYPES:
        return True
    if not is_user_module(cls.__module__) or isinstance(value, Enum | type):
        return False
    hooks = ("__new__", "__reduce__", "__reduce_ex__")
    return all(getattr(cls, name) is getattr(object, name) for name in hooks)


def _equals_only_itself(value: Any) -> bool:
    cls: Any = type(value)
    return cls.__eq__ is object.__eq__


def _uses(function: FunctionType) -> Iterator[tuple[str, str]]:
    """Yield (name, opname) for each global or attribute compared or stored in an attribute."""
    for code in nested_code(function.__code__):
        steps = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
        for load, first, second in zip(steps, steps[1:], steps[2:], strict=False):
            if load.opname not in ("LOAD_GLOBAL", "LOAD_ATTR"):
                continue
            if first.opname in ("IS_OP", "COMPARE_OP"):
                yield load.argval, first.opname
            elif first.argval == "self" and second.opname == "STORE_ATTR":
                yield load.argval, second.opname


def _namespaces(function: FunctionType, survey: Survey) -> Iterator[Any]:
    """Yield the namespaces in which a function may look up a constant."""
    yield function.__globals__
    yield from map(vars, survey.classes)
    used = (function.__globals__.get(name) for name in function.__code__.co_names)
    yield from (vars(module) for module in used if isinstance(module, ModuleType))
