"""The pickler for everything that may contain users' code.

`Reducer` adds `stored_code` and the corrections in `reductions.definitions` to cloudpickle. Its
subclasses differ only in how they write classes, functions and modules. `by_value` has the one for
values, which refers to classes by name.
"""

import itertools
import pickle
import sys
import threading
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, cached_property
from io import BytesIO
from operator import getitem
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final, cast, override

import cloudpickle

from paxos_ray.machines.user_code.bytecode import CACHED
from paxos_ray.machines.user_code.reductions.common import (
    Reduced,
    count_arguments,
    reduce_cached,
    reduce_converted,
)
from paxos_ray.machines.user_code.reductions.definitions import (
    has_special_instances,
    reduce_annotated,
)
from paxos_ray.machines.user_code.stored_code import reduce_code
from paxos_ray.machines.user_code.user_modules import loaded_user_modules
from paxos_ray.system.fork_safety import module_lock, temporary_change

Reduce = Callable[[Any], tuple[Any, ...] | None]
"""Returns the reduction (see `object.__reduce__`) to use instead of an object's own, or None."""

Observer = Callable[[bytes, Mapping[int, Any]], None]
"""Lets a test island see pickled code and its objects, which are keyed by their memo indexes."""

on_packed: ContextVar[Observer | None] = ContextVar("paxos_ray on packed", default=None)
on_loaded: ContextVar[Observer | None] = ContextVar("paxos_ray on loaded", default=None)

_SPECIAL: Final = frozenset((FunctionType, CACHED, ModuleType, cached_property, itertools.count))

_pickling: Any = cloudpickle
_lock = module_lock(globals(), "_lock", threading.RLock)


def use_cloudpickle(pickling: Any) -> None:
    """Switch to `pickling`, a copy of the cloudpickle module.

    It must be the copy that the rest of the process uses to pickle classes. Otherwise, a class that
    arrives twice would become two different classes.
    """
    global _pickling
    _pickling = pickling


def is_left_to_pickle(cls: type) -> bool:
    """Return whether a `Reducer` treats no instance of a class specially, unless `reduce` does."""
    return not (cls is CodeType or cls in _SPECIAL or has_special_instances(cls))


class Reducer(pickle.Pickler):
    """Pickles like cloudpickle, but asks `reduce` first. Create one with `new_pickler`."""

    keeps_files = False
    """Whether code keeps the name of its file, for tracebacks."""
    ordinary: Container[type] = frozenset()
    """The classes whose instances reduce themselves. None may be in the `dispatch_table`."""

    def __init__(self, file: BytesIO, reduce: Reduce | None, keep: Any) -> None:
        super().__init__(file, protocol=5, buffer_callback=keep)
        self._reduce = reduce

    @override
    def reducer_override(self, value: Any) -> Any:
        """See `pickle.Pickler`. Not called for plain values."""
        if type(value) in self.ordinary:
            return value.__reduce_ex__(5)  # as pickle would, after a slow search of the table
        if self._reduce is not None and (reduced := self._reduce(value)) is not None:
            return reduced
        if type(value) is CodeType:
            return reduce_code(value, self.keeps_files)
        if type(value) in _SPECIAL or isinstance(value, type):
            return self._reduce_special(value)
        return reduce_annotated(super().reducer_override, value)

    def _reduce_special(self, value: Any) -> Any:
        """Reduce a class, or an instance of one of the `_SPECIAL` types."""
        return reduce_annotated(super().reducer_override, value)


class ClassReducer(Reducer):
    """Pickles a class with its code and the values that this code refers to.

    Pickle either rejects functions wrapped by functools or writes them by name, which would require
    installing them everywhere. It also rejects `itertools.count`.
    """

    keeps_files = True

    @override
    def _reduce_special(self, value: Any) -> Any:
        if type(value) is cached_property:
            attributes = {name: each for name, each in vars(value).copy().items() if name != "lock"}
            return cached_property, (value.func,), attributes
        if type(value) is itertools.count:
            return itertools.count, count_arguments(value)
        return reduce_cached(value) or super()._reduce_special(value)


class HostReducer(ClassReducer):
    """Pickles the code of durable actors.

    Cloudpickle gives a module and its functions separate copies of the module's globals, so
    `settings.load()` would not change `settings.value`. This makes them share one copy. It uses
    only the standard library to do so, which lets hosts on earlier releases read the pickles.
    """

    sends_all_of_enums = True  # rather than omit an attribute that cannot be pickled

    def __init__(self, file: BytesIO, reduce: Reduce, keep: Any) -> None:
        super().__init__(file, lambda value: reduce(value) or reduce_converted(value), keep)
        self._empty_modules: dict[ModuleType, Reduced] = {}

    @override
    def _reduce_special(self, value: Any) -> Any:
        if type(value) is ModuleType:
            reduce_module: Any = self.dispatch_table[ModuleType]
            _, (_, *members) = reduce_module(value)
            if members:  # passed as state, since a package and its modules refer to each other
                return getitem, ((self._empty(value),), 0), members[0]
        reduced = super()._reduce_special(value)
        if reduced is NotImplemented:
            return reduced
        make, arguments, *rest = reduced
        if isinstance(value, type) and make.__name__ == "_make_skeleton_class":
            _, _, _, namespace, *_ = arguments
            namespace["__qualname__"] = value.__qualname__
            (attributes, _), *_ = rest
            for name in [n for n in attributes if type(attributes[n]) is MemberDescriptorType]:
                del attributes[name]  # cloudpickle overlooks slots with private names
        if type(value) is FunctionType:
            code, scope, *others = arguments
            module = sys.modules.get(scope.get("__name__"))
            if module is not None and vars(module) is value.__globals__:
                arguments = code, Reduced(vars, (self._empty(module),)), *others
        return make, arguments, *rest

    def _empty(self, module: ModuleType) -> Reduced:
        """Return a stand-in for the empty module. Each function adds the members it uses."""
        names = [n for n in ("__package__", "__path__", "__file__") if n in vars(module)]
        empty = Reduced(ModuleType, (module.__name__,), {n: vars(module)[n] for n in names})
        return self._empty_modules.setdefault(module, empty)


def new_pickler[R: Reducer](
    kind: type[R], file: BytesIO, reduce: Reduce | None, keep: Any = None
) -> R:
    """Create a `Reducer` that is based on the current copy of cloudpickle."""
    pickler: R = _based_on(_pickling, cast(type, kind))(file, reduce, keep)
    return pickler


def based_on_cloudpickle[R: Reducer](kind: type[R]) -> type[R]:
    """Return the class that `new_pickler` would use, for a `Reducer` with other parameters."""
    return cast(type[R], _based_on(_pickling, cast(type, kind)))


@cache
def _based_on(pickling: Any, kind: type) -> Any:
    return type(kind.__name__, (kind, pickling.Pickler), {})


def pack_code(
    kind: type[Reducer],
    values: Iterable[Any],
    reduce: Reduce | None,
    file: BytesIO | None = None,
    observer: Observer | None = None,
) -> bytes:
    """Pickle values into one stream, along with all user code that they refer to."""
    file = file or BytesIO()
    with _by_value():
        pickler = new_pickler(kind, file, reduce)
        for value in values:
            pickler.dump(value)
    packed = file.getvalue()
    if observer is not None:
        observer(packed, dict(pickler.memo.copy().values()))
    return packed


@contextmanager
def _by_value() -> Iterator[None]:
    """Pickle all loaded user modules by value for the duration of a `with` block."""
    with _lock:
        pickling = _pickling
        before = pickling.list_registry_pickle_by_value()
        user_modules = [each for each in loaded_user_modules() if each.__name__ not in before]

        def unregister() -> None:
            registered = pickling.list_registry_pickle_by_value()
            for module in user_modules:
                if module.__name__ in registered:
                    pickling.unregister_pickle_by_value(module)

        with temporary_change(unregister):
            for module in user_modules:
                pickling.register_pickle_by_value(module)
            yield
