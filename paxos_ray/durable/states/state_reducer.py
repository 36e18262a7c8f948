"""Custom pickling for state values, and warnings about those that change meaning on load."""

import gc
import itertools
import os
import sys
import weakref
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.client.steps import current_step
from paxos_ray.durable.code.deployment import ACTOR_CLASS
from paxos_ray.durable.code.ray_handles import HANDLE_ADVICE, LostHandle, is_ray_handle
from paxos_ray.durable.collections.base import DurableCollection, being_pickled
from paxos_ray.durable.collections.owner import reduce_in_state
from paxos_ray.durable.states.buffer_reducers import (
    buffer_reducer,
    is_from_pandas,
    reduce_arrow_slice,
    whole_of,
)
from paxos_ray.durable.states.loaded_code import LoadedCode
from paxos_ray.durable.states.state_pickling import (
    StateLoader,
    finalizer_warning,
    has_finalizer,
    intercepts_attributes,
    may_have_extras,
    stores_extras,
)
from paxos_ray.machines.user_code.by_value import pack, resolve
from paxos_ray.machines.user_code.bytecode import assignments
from paxos_ray.machines.user_code.checks.shared_values import is_sampled
from paxos_ray.machines.user_code.checks.unfaithful_pickles import (
    may_be_unfaithful,
    reduce_faithfully,
)
from paxos_ray.machines.user_code.database_rows import is_model
from paxos_ray.machines.user_code.digests.array_contents import is_instance
from paxos_ray.machines.user_code.exceptions import reduction
from paxos_ray.machines.user_code.reducer import is_left_to_pickle
from paxos_ray.machines.user_code.reductions.added_attributes import reduce_with_added
from paxos_ray.machines.user_code.reductions.common import (
    attributes_of,
    count_arguments,
    reduce_converted,
)
from paxos_ray.machines.user_code.reductions.process_values import is_generator, reduce_singleton
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS

if TYPE_CHECKING:
    from paxos_ray.machines.user_code.reductions.state_extras import ExtrasReducer

_VIEWS: Final[dict[type, Callable[[Any], Any]]] = {
    MappingProxyType: MappingProxyType,
    **{
        type(make(cls())): make
        for cls in (dict, OrderedDict)
        for make in (cls.keys, cls.values, cls.items)
    },
}
"""The function that recreates each type of mapping view.

Cloudpickle would store a view of a copy of the mapping.
"""

_MAX_NESTED_ARRAYS: Final = 32  # how many items of each list or dict `check_views` examines

_VIEW_WARNING: Final = (
    "the arrays `self.{}` and `self.{}` share memory, but become separate copies when the actor "
    "is reloaded. Create the view when you need it, or store its copy()"
)
_ROW_WARNING: Final = (
    "the step {} returns a database row of the model `{}`. The run keeps a copy, which does not "
    "reflect later changes to the row or its columns. Return its ID or the plain values that the "
    "workflow needs, and load the row in each step that uses it"
)


class StateReducer:
    """Reduces each non-plain value in a state. See `reducer.Reduce`."""

    def __init__(self, code: LoadedCode, warn: Callable[[str], None]) -> None:
        self._code = code
        self._cls = code.cls
        self._catalogue = code.catalogue
        self._warn = warn
        self._ordinary: set[type] = set()
        self._with_extras: set[type] = set()
        self._extras: ExtrasReducer | None = None
        self._stored = Counter[type]()  # how often each sampled class was stored
        self._steps_with_rows: set[str] = set()
        self._skipped: set[type] = set()
        self.needs_loader = False
        """Whether any state so far has contained a value that requires a `StateLoader`."""

    def reduce(self, value: Any, is_item: bool = False) -> tuple[Any, ...] | None:
        """Return a value's reduction, or None for the default. Warn if its meaning will change.

        Only states and collection items have extras. As in Ray, a step's result does not.
        """
        if value is self._cls:
            return resolve, (*ACTOR_CLASS, b"")
        if self._code.renamed and id(value) in self._code.renamed:
            return self._code.renamed[id(value)]
        if id(value) in self._code.constants:
            self._warn(self._code.constants[id(value)].warning)
        cls: type = type(value)
        if cls in self._ordinary:
            return None
        if self._extras is not None and cls in self._with_extras:
            is_state = is_item or being_pickled.get()
            reduced = self._extras.reduce(value, stores_extras.get()) if is_state else None
            if may_be_unfaithful(cls):
                return reduce_faithfully(value, reduced, self.reduce, self._warn)
            return reduced
        if cls is itertools.count:
            return cls, count_arguments(value)
        if issubclass(cls, DurableCollection):
            return reduce_in_state(value)
        if cls in _VIEWS:
            return _VIEWS[cls], tuple(gc.get_referents(value))
        if cls.__name__ == "ObjectRef":
            raise TypeError("the value of an ObjectRef is lost with its owner, so store the value")
        if cls is type(os.environ) or is_generator(value):
            return reduce_singleton(value) or reduce_with_added(value, None)
        if cls is ModuleType:
            self._check_module(value)
            return None
        if cls is FunctionType:
            self._check_function(value)
            return self._code.reduce_function(value)
        self._examine(cls)
        if issubclass(cls, BaseException):
            return reduction(value)
        if is_instance(value, "pyarrow", "Array"):
            return reduce_arrow_slice(value)
        if is_instance(value, "pyarrow", "Table") or is_instance(value, "pyarrow", "Schema"):
            return tuple(value.__reduce__())  # Ray would use a private format of its own
        if reduced := reduce_converted(value):
            return reduced
        is_suspect = may_be_unfaithful(cls) and not may_have_extras(value)
        if is_suspect and (reduced := reduce_faithfully(value, None, self.reduce, self._warn)):
            return reduced
        if issubclass(cls, dict | list | set | deque) and is_user_module(cls.__module__):
            self._check_collection(value)
        elif is_model(cls):
            self.warn_of_row(cls)
        elif may_have_extras(value):
            from paxos_ray.machines.user_code.reductions.state_extras import ExtrasReducer

            self._extras = self._extras or ExtrasReducer(self._warn)
            self._with_extras.add(cls)
            return self.reduce(value, is_item)
        elif not is_suspect:
            self._ordinary.add(cls)
            is_split = buffer_reducer(cls) or is_from_pandas(cls)  # `StateSplitter` must see these
            if is_left_to_pickle(cls) and not is_split:
                self._skipped.add(cls)
        return None

    def skipped(self) -> set[type]:
        """Return the classes so far whose instances need no reducer. See `Reducer.ordinary`."""
        return self._skipped - {type(each.value) for each in list(self._code.constants.values())}

    def warn_of_row(self, model: type) -> None:
        """Warn if the database row being pickled is part of a step's result or checkpoint."""
        step = current_step.get()
        name = step and step._attempt.method  # noqa: SLF001 - not for users
        if name and name not in self._steps_with_rows:  # do not warn again for related rows
            self._steps_with_rows.add(name)
            self._warn(_ROW_WARNING.format(name, model.__qualname__))

    def check_views(self, attributes: dict[str, Any], wholes: dict[int, Any]) -> None:
        """Warn if an attribute is an array that shares writable memory with another array.

        Views of `wholes` need no warning. See `find_wholes`.
        """
        numpy = sys.modules.get("numpy")
        if numpy is None or (numpy.ndarray not in self._ordinary and self._extras is None):
            return
        self._stored[numpy.ndarray] += 1
        if not is_sampled(self._stored[numpy.ndarray]):
            return
        arrays = dict(_arrays_in(attributes))
        ordered = sorted(arrays, key=lambda name: name not in attributes)  # the items come last
        for names in itertools.combinations(ordered, 2):
            if names[0] not in attributes:
                break
            first, second = (arrays[name] for name in names)
            have_array = numpy.ndarray in (type(first), type(second))
            stay_views = not have_array and first.dtype == second.dtype
            stay_views |= all(whole_of(each, wholes) is not None for each in (first, second))
            if first is not second and not stay_views:
                # NumPy may give up after `max_work`, or be unable to read a tensor.
                with suppress(RuntimeError, TypeError, ValueError):
                    first, second = _as_array(first), _as_array(second)
                    is_writable = first.flags.writeable or second.flags.writeable
                    if is_writable and numpy.shares_memory(first, second, max_work=1_000):
                        self._warn(_VIEW_WARNING.format(*names))

    def _examine(self, cls: type) -> None:
        """Warn if a class's instances will change their meaning, and set `needs_loader`."""
        if self._code.has_namesake(cls):
            self._warn(
                f"there are several classes named `{cls.__qualname__}`, and all their instances "
                "are loaded as the first. Define each at the top of a module, with its own name"
            )
        if cls is weakref.finalize:
            self._warn(
                "actor state contains a `weakref.finalize`, as in a TemporaryDirectory. It runs "
                "when the actor leaves a host's memory: use an attribute marked with "
                "@paxos_ray.transient"
            )
        if is_ray_handle(cls):
            self._warn(f"actor state contains a Ray actor handle. {HANDLE_ADVICE}")
            self.needs_loader = True
        elif has_finalizer(cls):
            if cls is not self._cls:  # the deployment already warned about the actor class
                self._warn(finalizer_warning(cls))
            self.needs_loader = True
        elif cls is LostHandle or intercepts_attributes(cls):
            self.needs_loader = True

    def _check_module(self, module: ModuleType) -> None:
        if is_user_module(module.__name__) and self._catalogue.application is None:
            self._warn(
                f"actor state contains the module `{module.__name__}`, which will not be the "
                "deployed one after the actor is reloaded. Use the module's global name instead"
            )

    def _check_function(self, function: FunctionType) -> None:
        if function.__closure__ and is_user_module(function.__module__):
            for name in sorted(assignments(function.__code__).nonlocals):
                self._warn(
                    f"actor state contains the function `{function.__qualname__}`, which gets its "
                    f"own copy of `{name}` when the actor is reloaded. Keep the value in an "
                    "attribute"
                )

    def _check_collection(self, value: Any) -> None:
        """Warn if an instance of a container subclass does not survive a pickle round trip.

        Pickle fills a container through its class's methods before restoring its attributes. Some
        base classes do not pickle attributes at all.
        """
        cls: Any = type(value)
        self._stored[cls] += 1
        if cls.__getstate__ is not object.__getstate__ or not is_sampled(self._stored[cls]):
            return
        with suppress(Exception):  # test-loading the state will report the error
            packed = pack(value, self._catalogue)
            copy = StateLoader(self._catalogue, is_copy=True).load(packed)
            if _summary(copy) != _summary(value):
                self._warn(
                    f"a `{cls.__qualname__}` has different items or attributes after being "
                    "pickled and loaded. Give the class a __reduce__, or store the collection in "
                    "an attribute instead of inheriting from it"
                )


def _arrays_in(attributes: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the named arrays and tensors among attributes, and in their lists and dicts."""
    for name, value in attributes.items():
        parts = [(name, value)]
        if type(value) in (list, tuple, dict):
            items = value.items() if type(value) is dict else enumerate(value)
            first_items = itertools.islice(items, _MAX_NESTED_ARRAYS)
            parts = [(f"{name}[{key!r}]", item) for key, item in first_items if type(key) in ATOMS]
        for path, part in parts:
            if type(part) is sys.modules["numpy"].ndarray or is_instance(part, "torch", "Tensor"):
                yield path, part


def _as_array(value: Any) -> Any:
    """Return an array with a value's addresses. `Tensor.numpy` would forbid resizing the tensor."""
    if not is_instance(value, "torch", "Tensor"):
        return value
    size = value.element_size()
    layout = {
        "data": (value.data_ptr(), False),
        "shape": tuple(value.shape),
        "strides": tuple(size * stride for stride in value.stride()),
        "typestr": f"|V{size}",
    }
    return sys.modules["numpy"].asarray(SimpleNamespace(__array_interface__=layout))


def _summary(collection: Any) -> tuple[object, ...]:
    """Summarize a container for comparison with its copy, without calling a user's `__eq__`."""
    items = dict.values(collection) if isinstance(collection, dict) else collection
    atoms = Counter(repr(item) if type(item) in ATOMS else None for item in items)
    attributes = attributes_of(collection)
    return atoms, set(attributes), attributes is collection
