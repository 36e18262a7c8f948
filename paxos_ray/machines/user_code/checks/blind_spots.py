"""Detects constants and code that could let a method modify its class unnoticed.

Such a change makes citizens diverge, because new citizens do not have it. To at least keep it from
affecting other objects, a class with a blind spot is not shared (see `deployed_class`). These
checks err on the side of not sharing. They cover the class's own code, but not functions that
arrive later, such as `migrate`.
"""

import sys
from enum import Enum
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any

from paxos_ray.machines.user_code.bytecode import assignments, names_in
from paxos_ray.machines.user_code.digests.structural_digest import cell_content

_IMMUTABLE_TYPES = frozenset(
    (
        *(type(None), bool, int, float, complex, str, bytes, range, object),
        *(type(...), type(NotImplemented)),
        *(GetSetDescriptorType, MemberDescriptorType, MethodDescriptorType, WrapperDescriptorType),
    )
)

_IMMUTABLE_MODULES = frozenset(
    (
        *("dataclasses", "datetime", "decimal", "fractions", "ipaddress", "operator", "pathlib"),
        *("re", "types", "typing", "uuid", "zoneinfo"),
        "logging",  # loggers are pickled by name, so all objects share them anyway
    )
)
"""Modules whose hashable objects are immutable."""

_REFLECTION = frozenset(
    ("__globals__", "__subclasses__", "delattr", "eval", "exec", "globals", "setattr")
)

_RUN_OUTSIDE_CALLS = frozenset(
    (
        *("__del__", "__getnewargs__", "__getnewargs_ex__", "__getstate__", "__init_subclass__"),
        *("__new__", "__reduce__", "__reduce_ex__", "__setstate__"),
    )
)


def is_immutable(value: Any) -> bool:
    """Return whether a value is known to be immutable.

    Classes, functions and enum members count as immutable because they are examined separately.
    """
    cls: Any = type(value)
    if cls in _IMMUTABLE_TYPES or isinstance(value, type | FunctionType | Enum):
        return True
    if isinstance(value, tuple | frozenset):
        return all(map(is_immutable, value))
    if cls is BuiltinFunctionType:  # may be a bound method, such as a list's `append`
        return isinstance(value.__self__, ModuleType) or is_immutable(value.__self__)
    if cls.__name__ == "_tuplegetter":  # a field of a named tuple
        return True
    return cls.__module__.partition(".")[0] in _IMMUTABLE_MODULES and cls.__hash__ is not None


def is_frozen_dataclass(cls: type) -> bool:
    """Return whether `cls` is a dataclass whose instances reject attribute assignment."""
    return bool(getattr(getattr(cls, "__dataclass_params__", None), "frozen", False))


def hidden_values(function: FunctionType) -> list[Any]:
    """Return the closure values of an installed function, such as a decorator's cache.

    Standard library functions are skipped.
    """
    if str(function.__globals__.get("__name__")).partition(".")[0] in sys.stdlib_module_names:
        return []
    return [cell_content(cell) for cell in function.__closure__ or ()]


def runs_outside_calls(function: FunctionType) -> bool:
    """Return whether pickle or the garbage collector calls the function, unguarded."""
    generated = str(function.__module__).startswith("namedtuple_")
    return function.__name__ in _RUN_OUTSIDE_CALLS and not generated


def uses_reflection(function: FunctionType, special_names: set[str]) -> bool:
    """Return whether a function may modify something that its code does not name.

    Also returns True if it uses one of `special_names`: class attributes that the guard skips, such
    as `__registry__`.
    """
    names = names_in(function.__code__)
    if "type" in names and assignments(function.__code__).of_locals:
        return True  # as in `cls = type(self); cls.calls = 1`
    if assignments(function.__code__).attributes and any(
        isinstance(function.__globals__.get(name), FunctionType) for name in names
    ):
        return True  # as in `helper.calls = 1`
    return not names.isdisjoint(_REFLECTION | special_names)
