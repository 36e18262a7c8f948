"""The pickler for durable actor code. See `by_value.pack_for_hosts`.

Cloudpickle gives a module and its functions separate copies of the module's globals, so
`settings.load()` would not change `settings.value`. This pickler makes them share one copy. It uses
only the standard library to do so, which lets hosts on earlier releases read the pickles.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from io import BytesIO
from operator import getitem
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any

from paxos_ray.machines.user_code.reductions.common import Reduced, reduce_converted

Observer = Callable[[bytes, Mapping[int, Any]], None]
"""Receives pickled code and its objects, keyed by their memo indexes."""

on_packed: ContextVar[Observer | None] = ContextVar("paxos_ray on packed", default=None)
on_loaded: ContextVar[Observer | None] = ContextVar("paxos_ray on loaded", default=None)


@cache
def host_packer_of(class_packer: Any) -> Any:
    """Create the host pickler as a subclass of the class pickler."""

    class HostPacker(class_packer):  # type: ignore[misc]
        sends_all_of_enums = True  # rather than omit an attribute that cannot be pickled

        def __init__(self, buffer: BytesIO, reduce: Callable[[Any], Any]) -> None:
            super().__init__(buffer, protocol=5)
            self._reduce = reduce
            self._empty_modules: dict[ModuleType, Reduced] = {}

        def reducer_override(self, value: Any) -> Any:
            """See `pickle.Pickler`."""
            if reduced := self._reduce(value) or reduce_converted(value):
                return reduced
            if type(value) is ModuleType:
                _, (_, *members) = self.dispatch_table[ModuleType](value)
                if members:  # passed as state, since a package and its modules refer to each other
                    return getitem, ((self._empty(value),), 0), members[0]
            reduced = super().reducer_override(value)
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

    return HostPacker


@contextmanager
def observing(event: ContextVar[Observer | None], observer: Observer | None) -> Iterator[None]:
    """Set the `on_packed` or `on_loaded` observer for the duration of a `with` block."""
    token = event.set(observer)
    try:
        yield
    finally:
        event.reset(token)


def observed(packed: bytes, pickler: Any) -> bytes:
    """Pass pickled code to the observer, if there is one, and return it."""
    if observer := on_packed.get():
        observer(packed, dict(pickler.memo.copy().values()))
    return packed
