"""Lets a host's copy of the code call the test's own mocks.

The copy has its own classes, so values are translated in both directions. Otherwise,
`except Declined` would miss the error that a mock raises, and `assert_called_with(Order(1))` would
fail.
"""

import pickle
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from enum import Enum
from functools import partial
from io import BytesIO
from types import CoroutineType, FunctionType, MethodType, ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakValueDictionary

from paxos_ray.durable.states.state_pickling import reduce_slotted
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.user_code.exceptions import reduction
from paxos_ray.machines.values.scalar_types import ATOMS

_PLAIN: Final = frozenset((*ATOMS, tuple, list, dict, set, frozenset))

_NOT_FORWARDED: Final = frozenset(
    (
        *("__class__", "__class_getitem__", "__del__", "__getattr__", "__getattribute__"),
        *("__init__", "__init_subclass__", "__new__", "__subclasshook__"),
        *("__getstate__", "__setstate__", "__reduce__", "__reduce_ex__"),
    )
)

_proxies: WeakValueDictionary[int, _Proxy] = WeakValueDictionary()  # keyed by `id()`

_originals: WeakKeyDictionary[type, type] = WeakKeyDictionary()
"""Maps each copied class to the test's class.

This is global because a detached step receives its host's proxies.
"""


def is_mock(value: Any) -> bool:
    """Return whether a value is a `unittest.mock` mock, including `autospec` functions."""
    if type(value) is FunctionType:
        value = vars(value).get("mock")
    kind = getattr(sys.modules.get("unittest.mock"), "NonCallableMock", ())
    return issubclass(type(value), kind)


class Bridge:
    """Translates between a test's classes and those in one copy of its code.

    `keep` is called with each proxy, whose pickles can be loaded only while it is alive.
    """

    def __init__(self, keep: Callable[[object], None]) -> None:
        self._keep = keep
        self.actor_class: type | None = None
        """The host's actor class, whose instances are never copied."""
        self._of_host: dict[type, type] = {}
        self._proxies: dict[tuple[int, str], _Proxy] = {}

    def add_class(self, original: type, copy: type) -> None:
        """Record the host's copy of a class."""
        self._of_host.setdefault(original, copy)
        _originals[copy] = original

    def in_place_of(self, replaced: Any, fake: Any, name: str) -> Any:
        """Return the value that a host uses for a patch.

        It takes the name of the function that it replaces, so a run's journal matches with or
        without the patch. If it does not replace a function, it takes `name`, falling back to the
        fake's name.
        """
        if issubclass(type(fake), type | ModuleType):
            return self.to_host(fake)
        return self.proxy(fake, replaced.__name__ if type(replaced) is FunctionType else name)

    def proxy(self, fake: Any, name: str = "") -> _Proxy:
        """Return an object that forwards all operations to a mock or other fake."""
        key = id(fake), name
        if key not in self._proxies:
            kind = type(fake)
            members: dict[str, Any] = {
                each: _forwarder(each)
                for each in set(dir(kind)) - _NOT_FORWARDED
                if each.startswith("__") and callable(getattr(kind, each, None))
            }
            if kind is FunctionType:
                members["__get__"] = _bind
            members["_proxied"] = self, fake
            name = name or (fake if kind in (FunctionType, MethodType) else kind).__name__
            proxy = self._proxies.setdefault(key, type(name, (_Proxy,), members)())
            _proxies[id(proxy)] = proxy
            self._keep(proxy)
        return self._proxies[key]

    def to_host(self, value: Any) -> Any:
        """Convert a value from the test's classes to the host's."""
        return self._translate(value, self._of_host, lambda v: self.proxy(v) if is_mock(v) else v)

    def call(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call one of the test's functions on behalf of the host."""
        own_args = list(map(self._to_test, args))
        own_kwargs = {name: self._to_test(value) for name, value in kwargs.items()}
        pairs = zip((*args, *kwargs.values()), (*own_args, *own_kwargs.values()), strict=True)
        calling = partial(self._calling, [pair for pair in pairs if type(pair[0]) in _originals])
        with calling():
            result = function(*own_args, **own_kwargs)

        async def complete(coroutine: Coroutine[Any, Any, Any]) -> Any:
            with calling():
                return self.to_host(await coroutine)

        return complete(result) if type(result) is CoroutineType else self.to_host(result)

    @contextmanager
    def _calling(self, arguments: list[tuple[Any, Any]]) -> Iterator[None]:
        """Propagate a call's exception and its changes to argument attributes to the host.

        `arguments` contains (host object, test object) pairs.
        """
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the host gets it, whatever it is
            raise self.to_host(error).with_traceback(error.__traceback__) from error.__cause__
        finally:
            for of_host, of_test in arguments:
                with suppress(Exception):  # it has slots, or cannot be compared
                    if of_test is not of_host and not isinstance(of_host, Enum):
                        before = vars(self._to_test(of_host))
                        for name, value in vars(of_test).copy().items():
                            if name not in before or not _is_same(before[name], value):
                                vars(of_host)[name] = self.to_host(value)

    def _to_test(self, value: Any) -> Any:
        return self._translate(value, _originals, _without_proxy)

    def _translate(
        self, value: Any, classes: Mapping[type, type], convert: Callable[[Any], Any]
    ) -> Any:
        """Copy a value, replacing `classes` and passing other objects through `convert`.

        Returns the value itself if nothing would change.
        """
        parts: list[tuple[Any, Any]] = []  # (part, replacement)
        actor_class = self.actor_class

        class Writer(pickle.Pickler):
            def persistent_id(self, part: Any) -> int | None:
                kind = type(part)
                if kind in _PLAIN or (kind in classes and kind is not actor_class):
                    return None
                is_class = issubclass(kind, type)
                parts.append((part, classes.get(part, part) if is_class else convert(part)))
                return len(parts) - 1

            def reducer_override(self, part: Any) -> Any:
                return reduction(part) or reduce_slotted(part) or NotImplemented

        class Reader(pickle.Unpickler):
            def persistent_load(self, number: int) -> Any:
                return parts[number][1]

        buffer = BytesIO()
        Writer(buffer, 5).dump(value)
        if all(part is replacement for part, replacement in parts):
            return value
        return Reader(BytesIO(buffer.getvalue())).load()


class _Proxy:
    """The proxy base class. Each proxy's own subclass adds its fake's special methods."""

    _proxied: tuple[Bridge, Any]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            if name in ("__name__", "__qualname__"):
                return type(self).__name__
            raise AttributeError(name)
        bridge, fake = self._proxied
        value = getattr(fake, name)
        is_function = type(value) in (FunctionType, MethodType)
        return bridge.proxy(value) if is_function else bridge.to_host(value)

    def __reduce__(self) -> tuple[Any, ...]:
        return _proxy_with, (id(self),)


def _proxy_with(id: int) -> _Proxy:
    return _proxies[id]


def _without_proxy(value: Any) -> Any:
    return value._proxied[1] if issubclass(type(value), _Proxy) else value  # noqa: SLF001


def _is_same(first: Any, second: Any) -> bool:
    return first is second or structural_digest(first) == structural_digest(second)


def _bind(proxy: Any, instance: Any, owner: type | None = None) -> Any:
    return proxy if instance is None else MethodType(proxy, instance)


def _forwarder(name: str) -> Callable[..., Any]:
    def forward(self: _Proxy, /, *args: Any, **kwargs: Any) -> Any:
        bridge, fake = self._proxied
        return bridge.call(getattr(fake, name), args, kwargs)

    return forward
