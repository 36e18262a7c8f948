"""Loads and compares actor state, where pickle alone would not restore an actor faithfully.

State has two formats.
The general format is a pickle of the actor itself. However, most actors have only plain attributes,
such as numbers, strings and lists. Their state is a pickle of the attribute dict, which is much
faster to write and load because it names no class.
"""

import itertools
import sys
from abc import ABCMeta
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from enum import Enum
from functools import lru_cache, partial
from types import CellType, CodeType, FunctionType
from typing import Any

from cloudpickle.cloudpickle import _make_function

from paxos_ray.durable.code.ray_handles import (
    HANDLE_LOADER,
    LostHandle,
    load_handle,
)
from paxos_ray.durable.collections.base import DurableCollection, being_pickled
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.by_name import named_member
from paxos_ray.machines.user_code.by_value import Catalogue
from paxos_ray.machines.user_code.changed_classes import RowMatcher
from paxos_ray.machines.user_code.digests.array_contents import is_instance, table_content
from paxos_ray.machines.user_code.digests.graph_digest import GraphReader
from paxos_ray.machines.user_code.layouts import Layout, layout_of
from paxos_ray.machines.user_code.loader import ClassLoader, was_sent
from paxos_ray.machines.user_code.reductions.added_attributes import added_attributes
from paxos_ray.machines.user_code.reductions.common import (
    attributes_of,
    count_arguments,
    reduce_cached,
)
from paxos_ray.released_names import keep_names

stores_extras: ContextVar[bool] = ContextVar("paxos_ray stores extras", default=True)
"""Whether pickles and digests include *extras*, such as gradients. See `state_extras`."""
_PICKLING_HOOKS = ("__getstate__", "__reduce__", "__reduce_ex__", "__getnewargs__", "__slots__")


class StateLoader(RowMatcher):
    """Loads one state, the arguments of one call, or items for as long as it `is_reusable`."""

    def __init__(
        self,
        catalogue: Catalogue,
        find_function: Callable[[Key], FunctionType | None] = lambda _: None,
        before: Callable[[Key], Layout | None] = lambda _: None,
        *,
        is_copy: bool = False,
        has_finalizers: bool = False,
        code_of: Callable[[str], bytes] | None = None,
    ) -> None:
        """Create a loader.

        `find_function` looks up replacements for pickled functions by name. Set `is_copy` if the
        result will only be examined, so that no `__del__` runs for its objects. `has_finalizers`
        disables the fast first attempt, whose objects might be discarded. `code_of` replaces
        `stored_code`.
        """
        super().__init__(catalogue, None, before)
        self._find_function = find_function
        self._is_copy = is_copy
        self._code_of = code_of
        self._fast = not has_finalizers
        self._resolved: dict[tuple[str, str, bytes], type] = {}

    @property
    def is_reusable(self) -> bool:
        """Whether no pickle so far needed matching, which leaves notes that apply only to it."""
        return self._fast

    def _find_class(self, module: str, name: str) -> Any:
        if (module, name) == HANDLE_LOADER:
            if self._is_copy:
                return lambda *arguments: LostHandle(arguments)
            return load_handle
        found = getattr(sys.modules.get(module), name, None)
        if found is stored_code:
            return self._code_of
        if found is named_member and self._catalogue and not self._catalogue.application:
            return self._deployed_member
        if module.endswith("cloudpickle.cloudpickle") and found is not None:
            if name == "_make_function":
                return partial(self._make_function, found)
            if name == "_function_setstate":
                return partial(self._fill_function, found)
        if self._is_copy and isinstance(found, type) and has_finalizer(found):
            return without_finalizer(found)
        return super()._find_class(module, name)

    def _deployed_member(self, module: str, name: str = "") -> Any:
        """Resolve a name after pickled code, possibly a script, replaced a source deployment."""
        function = self._find_function((module, name)) or self._find_function(("__main__", name))
        return function or named_member(module, name)

    def _make_function(self, make: Any, code: CodeType, namespace: Any, *rest: Any) -> Any:
        known = self._find_function((namespace.get("__name__"), code.co_qualname))
        return known or make(code, namespace, *rest)

    def _fill_function(self, fill: Any, function: FunctionType, state: Any) -> None:
        if self._find_function(_function_key(function)) is not function:
            fill(function, state)

    def _resolve(self, module: str, name: str, packed: bytes) -> type:
        key = module, name, packed
        if not (self._fast and key in self._resolved):
            self._resolved[key] = self._resolve_anew(*key)
        return self._resolved[key]

    def _resolve_anew(self, module: str, name: str, packed: bytes) -> type:
        cls = super()._resolve(module, name, packed)
        if intercepts_attributes(cls):
            self._leave_fast_attempt()
        if not (self._is_copy and has_finalizer(cls)):
            return cls
        if cls in self._old:
            self._old[without_finalizer(cls)] = self._old[cls]
        return without_finalizer(cls)

    def _build(self, instance: Any, state: Any) -> bool:
        if super()._build(instance, state):
            return True
        cls: type = type(instance)
        if not intercepts_attributes(cls):
            return False
        attributes, slots = state if type(state) is tuple else (state, {})
        attributes_of(instance).update(attributes or {})
        for name, value in slots.items():
            object.__setattr__(instance, name, value)
        return True


class DeployedClassLoader(ClassLoader):
    """Loads a class whose globals may contain Ray actor handles."""

    def find_class(self, module: str, name: str) -> Any:
        """See `pickle.Unpickler`."""
        return load_handle if (module, name) == HANDLE_LOADER else super().find_class(module, name)


def stored_code(key: str) -> bytes:
    """Stand in for the code that a collection stores under `key`.

    Stored items refer to this function by name. Only a `StateLoader` can look up the code.
    """
    raise LookupError(f"the code {key} is in a collection")


def state_digest(state: Any) -> bytes:
    """Return a digest for comparing states. Collections are hashed by identity, not loaded."""
    return _StateReader().digest(state)


_CACHING = (
    ("pandas.api.extensions", "ExtensionArray"),
    ("pandas.api.extensions", "ExtensionDtype"),
    ("scipy.sparse", "sparray"),
    ("scipy.sparse", "spmatrix"),
)
_CACHES = "_cache", "_has_canonical_format", "_has_sorted_indices"


class _StateReader(GraphReader):
    def _object(self, value: Any) -> bytes:
        if isinstance(value, DurableCollection):
            return b"@%d;" % id(value)
        if type(value) is itertools.count:  # Python 3.14 cannot reduce it
            return b"+" + self.of(count_arguments(value))
        if is_instance(value, "pyarrow", "Array"):  # a stored slice may include other rows
            return b"A" + self.of([str(value.type), table_content(value)])
        if any(is_instance(value, *kind) for kind in _CACHING):
            return b"P" + self.of(_without_cache(value.__reduce_ex__(4)))
        if added := added_attributes(value):
            return self._state(added) + self._without_added(value)
        return self._without_added(value)

    def _without_added(self, value: Any) -> bytes:
        if not (may_have_extras(value) and stores_extras.get()):
            return super()._object(value)
        from paxos_ray.machines.user_code.reductions.state_extras import extras_of

        return super()._object(value) + self._state(extras_of(value))


def _without_cache(reduction: Any) -> Any:
    """Remove the attributes in which a value memoizes its properties when it is read."""
    if type(reduction) is dict:
        return {name: each for name, each in reduction.items() if name not in _CACHES} or None
    if type(reduction) is tuple:
        return tuple(each for each in map(_without_cache, reduction) if each is not None)
    return reduction


def may_have_extras(value: Any) -> bool:
    """Return whether pickle may omit a part of this value, or of another of its type."""
    if is_instance(value, "numpy", "ndarray"):
        return type(value) is not sys.modules["numpy"].ndarray
    kinds = ("torch", "Tensor"), ("torch.optim", "Optimizer"), ("pandas.core.generic", "NDFrame")
    return any(is_instance(value, *kind) for kind in kinds)


def named_functions(functions: Iterable[FunctionType]) -> dict[Key, FunctionType]:
    """Return the functions that are uniquely identified by name.

    A state embeds the code of every function and method it contains. Unless replaced, these copies
    would be outdated and unequal to the deployed ones.
    """
    keyed = [(_function_key(function), function) for function in functions]
    counts = Counter(key for key, _ in keyed)
    return {
        (module, name): function
        for (module, name), function in keyed
        if counts[module, name] == 1 and "<" not in name
    }


def reduce_named(value: Any, functions: Mapping[Key, FunctionType]) -> tuple[Any, ...] | None:
    """Reduce one of the `named_functions`, or a cache that wraps one, without its globals.

    The result is meant for a `StateLoader` of the same deployment. Returns None for other values.
    """
    if (cached := reduce_cached(value)) and reduce_named(value.__wrapped__, functions):
        return cached
    if type(value) is not FunctionType or functions.get(_function_key(value)) is not value:
        return None
    module, _ = _function_key(value)
    cells = tuple(CellType() for _ in value.__code__.co_freevars)
    return _make_function, (value.__code__, {"__name__": module}, value.__name__, None, cells)


def _function_key(function: FunctionType) -> Key:
    return function.__globals__.get("__name__", ""), function.__code__.co_qualname


@lru_cache(maxsize=1024)
def intercepts_attributes(cls: type) -> bool:
    """Return whether unpickling would run an attribute hook on an uninitialized instance.

    Pickle looks up `__setstate__` on the instance and assigns to its slots.
    """
    # Another thread may pickle the first instance, which adds `__slotnames__` to the class.
    names = {name for base in cls.__mro__ for name in vars(base).copy()}
    if "__setstate__" in names:
        return False
    if "__getattr__" in names:
        return True
    hooks = ["__getattribute__"]
    if "__slots__" in names:
        hooks.append("__setattr__")
    return any(type(getattr(cls, name)) is FunctionType for name in hooks)


def reduce_slotted(value: Any) -> tuple[Any, ...] | None:
    """Reduce a result object whose class has only slots in the caller's program.

    In a class recreated by cloudpickle, the slot values also appear in a `__dict__`.
    """
    cls: Any = type(value)
    if not was_sent(cls) or not hasattr(cls, "__slots__") or hasattr(cls, "__setstate__"):
        return None
    match value.__reduce_ex__(5):
        case make, arguments, (dict(attributes), dict(slots)), *rest:
            others = {name: each for name, each in attributes.items() if name not in slots}
            return make, arguments, (others or None, slots), *rest
    return None


def has_finalizer(cls: type) -> bool:
    """Return whether the class has a Python `__del__` and unpickling creates new instances."""
    return type(getattr(cls, "__del__", None)) is FunctionType and not issubclass(cls, Enum)


def finalizer_warning(cls: type) -> str:
    """Return the warning for storing instances of a class with a finalizer (`has_finalizer`)."""
    return (
        f"`{cls.__qualname__}.__del__` runs whenever an actor leaves a host's memory, although the "
        "actor lives on. Clean up in the method that calls context().delete(), or keep the "
        "resource in an attribute that is marked with @paxos_ray.transient"
    )


class _NoFinalizer:
    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """Hide the subclass from the user's `__init_subclass__`, which might register it."""

    def __del__(self) -> None:
        pass


@lru_cache(maxsize=1024)
def without_finalizer(cls: type) -> type:
    """Return a same-named subclass with a no-op `__del__`, without running a user metaclass."""
    namespace = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    base: Any = ABCMeta if isinstance(cls, ABCMeta) else type
    subclass: type = base.__new__(type(cls), cls.__name__, (_NoFinalizer, cls), namespace)
    return subclass


def has_only_attributes(cls: type) -> bool:
    """Return whether an instance's state can be stored as just its `__dict__`."""
    if layout_of(cls).form != "class":
        return False
    bases = cls.__mro__[:-1]  # without `object`
    if any(name in vars(base) for base in bases for name in _PICKLING_HOOKS):
        return False
    return all(base.__module__ != "builtins" for base in bases)


def actor_from(value: Any, cls: Any, is_plain_class: bool, is_copy: bool) -> Any:
    """Rebuild an actor from an unpickled state `value` in either format.

    `is_plain_class` is the result of `has_only_attributes`. The class may have gained slots or a
    `__setstate__` since a dict was stored. With `is_copy`, the actor is created without its
    `__del__`.
    """
    if type(value) is not dict:
        return value
    actual: Any = without_finalizer(cls) if is_copy and has_finalizer(cls) else cls
    try:
        actor = actual.__new__(actual)
    except TypeError:  # `__new__` requires the constructor's arguments
        actor = object.__new__(actual)
    if hasattr(actual, "__setstate__") and layout_of(cls).form == "class":
        actor.__setstate__(value)
    elif is_plain_class:
        attributes_of(actor).update(value)
    else:
        for name, attribute in value.items():
            object.__setattr__(actor, name, attribute)
    return actor


def as_state[T](work: Callable[[Any], T], argument: Any) -> T:
    """Call a function that pickles, loads or digests a state.

    During the call, `__getstate__` and `__setstate__` cannot access collection items, because the
    items are not part of the state.
    """
    with being_pickled.set(True):
        return work(argument)


keep_names(__name__)
