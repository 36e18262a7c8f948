"""Stores the attributes that a user's subclass adds to a library's class.

A library that defines its own pickling, as `Counter` does, knows nothing of those attributes. It
may also recreate an object by calling the subclass with the library class's arguments.

The pickles name only the standard library and the object's classes, so earlier releases load them.
"""

import copyreg
import inspect
import operator
from collections.abc import Iterator
from enum import Enum
from functools import lru_cache
from types import MemberDescriptorType, WrapperDescriptorType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.bytecode import methods_in, names_in
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.user_modules import is_user_module

_REDUCERS: Final = frozenset(("__reduce__", "__reduce_ex__", "__getstate__"))
_HOOKS: Final = _REDUCERS | {"__setstate__", "__getnewargs__", "__getnewargs_ex__"}


class _Subclass(NamedTuple):
    """A user's class that inherits its pickling from the `libraries` among its bases.

    Attributes:
        defined: The names in the bodies of the user's classes.
        mentioned: The names that those classes' methods use.
        reserved: The names that the libraries define or assign to.
    """

    libraries: list[type]
    defined: frozenset[str]
    mentioned: frozenset[str]
    reserved: frozenset[str]

    def inherited(self, name: str) -> Any:
        """Return the libraries' version of a method."""
        return next(getattr(base, name) for base in self.libraries if name in vars(base))


@lru_cache(maxsize=1024)
def library_subclass(cls: type) -> _Subclass | None:
    """Describe a user's class that a library pickles, or return None for any other class."""
    own = [base for base in cls.__mro__ if is_user_module(base.__module__)]
    libraries = [base for base in cls.__mro__ if base not in own]
    if cls not in own or all(_REDUCERS.isdisjoint(vars(base)) for base in libraries[:-1]):
        return None
    defined = frozenset(name for base in own for name in vars(base).copy())
    if defined & _HOOKS or cls in copyreg.dispatch_table:
        return None
    if layout_of(cls).form == "pydantic model" or issubclass(cls, Enum | BaseException):
        return None
    methods = (method for base in own for method in methods_in(base))
    mentioned = frozenset(name for method in methods for name in names_in(method.__code__))
    assigned = (name for base in libraries for name in vars(base).get("__static_attributes__", ()))
    reserved = frozenset(assigned).union(*map(dir, libraries))
    return _Subclass(libraries, defined, mentioned, reserved)


def added_attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of a `library_subclass`'s instance that are not the library's."""
    cls: type = type(value)
    if (subclass := library_subclass(cls)) is None:
        return {}
    state: Any = object.__getstate__(value)
    parts = state if type(state) is tuple else (state,)
    return {
        name: attribute
        for part in parts
        for name, attribute in (part or {}).items()
        if name not in subclass.reserved and not _is_computed(cls, name)
        # Other parts of a library may attach private bookkeeping to its objects.
        if name[:1] != "_" or name in subclass.mentioned or name in subclass.defined
    }


def reduce_with_added(value: Any, reduced: tuple[Any, ...] | None) -> tuple[Any, ...] | None:
    """Complete the reduction of a `library_subclass`'s instance. None stands for its own."""
    cls: type = type(value)
    subclass = library_subclass(cls)
    added = added_attributes(value)
    if subclass is None or not (added or subclass.defined & {"__new__", "__init__"}):
        return reduced
    given = reduced or value.__reduce_ex__(5)
    if isinstance(given, str):
        return reduced
    padded: tuple[Any, ...] = (*given, None, None, None, None)
    make, arguments, state, items, pairs, setter = padded[:6]
    stored = set(_names_in(state if make is cls else (state, arguments)))
    calls_user = make is cls and bool(subclass.defined & {"__new__", "__init__"})
    if added.keys() <= stored and not calls_user:
        return reduced

    # Pickle runs these calls while it loads the state, by which time the object exists.
    calls: list[tuple[Any, ...]] = []
    assignments = [(object.__setattr__, value, *each) for each in added.items()]
    if calls_user:
        new = subclass.inherited("__new__")
        initialize = subclass.inherited("__init__")
        if initialize is not object.__init__:  # it may call methods that need the attributes
            calls += *assignments, (initialize, value, *arguments)
        make, arguments = new, (cls,) if new is object.__new__ else (cls, *arguments)
    if items is not None:
        calls += ((subclass.inherited("append"), value, item) for item in items)
    if pairs is not None:
        set_item = subclass.inherited("__setitem__")
        if "__setitem__" in subclass.defined or type(set_item) is not WrapperDescriptorType:
            calls += ((set_item, value, *pair) for pair in pairs)
            pairs = None
    if state is not None and (setter := setter or getattr(cls, "__setstate__", None)):
        calls.append((setter, value, state))
    elif state is not None:
        parts = state if type(state) is tuple else (state,)
        calls += ((object.__setattr__, value, *each) for p in parts for each in (p or {}).items())
    steps = [Reduced(function, tuple(rest)) for function, *rest in (*calls, *assignments)]
    return make, arguments, steps, None, pairs, operator.is_  # a setter that does nothing


def _is_computed(cls: type, name: str) -> bool:
    """Return whether an attribute is a descriptor's cache, such as a transient attribute."""
    kind = type(inspect.getattr_static(cls, name, None))
    return kind is not MemberDescriptorType and hasattr(kind, "__set_name__")


def _names_in(state: Any, depth: int = 3) -> Iterator[object]:
    """Yield the attribute names in the state of a reduction."""
    if type(state) is dict:
        yield from state
    elif type(state) is tuple and depth:
        for part in state:
            yield from _names_in(part, depth - 1)
