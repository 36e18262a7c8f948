"""Completes or rejects objects from libraries whose pickles would load as something else."""

import time
from collections.abc import Callable
from functools import lru_cache
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.reductions.added_attributes import (
    added_attributes,
    library_subclass,
    reduce_with_added,
)
from paxos_ray.machines.user_code.reductions.common import attributes_of
from paxos_ray.machines.user_code.user_modules import is_user_module

_RESETTING: Final = {
    ("gymnasium", "EzPickle.__getstate__"),
    ("gym", "EzPickle.__getstate__"),
    ("rtree", "Index.__getstate__"),
}
"""The package and name of each method that is known to omit its object's state."""

_CLOCKS: Final = frozenset(
    name
    for name in dir(time)
    if name.startswith(("monotonic", "perf_counter", "process_time", "thread_time"))
)
"""The clocks whose readings mean nothing on another machine, or after a reboot."""


class UnfaithfulPickle(TypeError):
    """An object would differ after it was loaded. The message says what to change."""


def may_be_unfaithful(cls: type) -> bool:
    """Return whether instances of a class need `reduce_faithfully`."""
    return _resets(cls) or _takes_clock(cls) or library_subclass(cls) is not None


def reduce_faithfully(
    value: Any, reduced: tuple[Any, ...] | None, reduce: Reduce, warn: Callable[[str], None]
) -> tuple[Any, ...] | None:
    """Complete a value's reduction, where None stands for its own. Raises `UnfaithfulPickle`.

    `reduce` is the pickler's hook for other values.
    """
    context = current_context.get()
    if problem := _problem_with(value):
        if not _is_exempt(context):
            raise UnfaithfulPickle(problem)
        warn(f"{problem}. Calls that store it will fail")
    added = added_attributes(value)
    if added and _is_exempt(context) and not _can_pickle(added, reduce):
        return reduced  # its constructor has recreated them so far
    return reduce_with_added(value, reduced)


def _is_exempt(context: Any) -> bool:
    """Return whether the running code must work with whatever an earlier release accepted."""
    return bool(getattr(context, "_keeps_stored_values", True))


def _problem_with(value: Any) -> str:
    cls: type = type(value)
    # An `rtree` index that has a file reopens it.
    if _resets(cls) and not getattr(attributes_of(value).get("properties"), "storage", None):
        return (
            f"the pickle of a `{cls.__qualname__}` omits its state, so it would start over when it "
            "is loaded. Store the data that defines it, and rebuild it from that in a "
            "@paxos_ray.transient attribute, or give a subclass its own __getstate__ and "
            "__setstate__"
        )
    if _takes_clock(cls) and _has_clock(value):
        return (
            f"a `{cls.__qualname__}` stores the times of a monotonic clock, which are wrong on "
            "another machine or after a reboot. Create it with timer=time.time"
        )
    return ""


@lru_cache(maxsize=1024)
def _resets(cls: Any) -> bool:
    if cls.__reduce__ is not object.__reduce__ or cls.__reduce_ex__ is not object.__reduce_ex__:
        return False
    method = cls.__getstate__
    package = str(getattr(method, "__module__", "")).partition(".")[0]
    return (package, getattr(method, "__qualname__", "")) in _RESETTING


@lru_cache(maxsize=1024)
def _takes_clock(cls: type) -> bool:
    """Return whether a class or base from a library has a constructor parameter for a clock."""
    bases = (base for base in cls.__mro__ if not is_user_module(base.__module__))
    constructors = (vars(base).get("__init__") for base in bases)
    codes = (each.__code__ for each in constructors if type(each) is FunctionType)
    return any(
        "timer" in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount] for code in codes
    )


def _has_clock(value: Any, depth: int = 2) -> bool:
    """Return whether a value is one of the `_CLOCKS`, calls one, or has one as its timer."""
    if type(value) is BuiltinFunctionType:
        return value.__name__ in _CLOCKS
    if type(value) is FunctionType:
        return not _CLOCKS.isdisjoint(value.__code__.co_names)
    attributes = attributes_of(value).copy().items() if depth else ()
    return any(_has_clock(each, depth - 1) for name, each in attributes if name.endswith("timer"))


def _can_pickle(value: Any, reduce: Reduce) -> bool:
    """Return whether a value pickles, apart from user objects, which may lead to the actor."""

    def reduce_part(part: Any) -> tuple[Any, ...] | None:
        is_own = isinstance(part, type) or is_user_module(type(part).__module__)
        return (list, ()) if is_own and part is not list else reduce(part)

    try:
        pack(value, reduce=reduce_part)
    except Exception:  # noqa: BLE001 - pickling can raise anything
        return False
    return True
