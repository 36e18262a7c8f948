"""Finds the constants of a class that can change, and how to compare and restore them; see
`constants`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum
from functools import cached_property, partial, partialmethod
from inspect import getattr_static
from itertools import count
from operator import eq
from random import Random
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple

from paxos_ray.machines.pickling.by_value import counted, pack, unpack
from paxos_ray.machines.pickling.bytecode import Stores, global_names, nested_code, stores
from paxos_ray.machines.pickling.structural_digest import ABSENT, cell_content, structural_digest
from paxos_ray.machines.pickling.user_modules import is_user_module

MOST = 20_000
"""After each call, at most as many parts are compared as there are in lists with this many numbers,
in all constants of a class together; a key of a dict counts as ten. That takes up to 25 µs."""

_ATOMS = (type(None), bool, int, float, complex, str, bytes)

Put = Callable[[Any], None]
"""Sets a variable."""


def always() -> bool:
    """The check of a constant that is never compared."""
    return True


def never() -> bool:
    """For a constant whose every change makes a difference."""
    return False


class Watched(NamedTuple):
    """One place where a constant may change. `same` says whether it has the old value, and
    `restore` sets that again. If the value has changed, `alike` says whether it is equal
    nevertheless. Comparing takes as long as for `parts` numbers in a list. If that is too much,
    `roughly` is called instead of `same`."""

    name: str
    same: Callable[[], bool]
    restore: Callable[[], None]
    alike: Callable[[], bool] = never
    parts: int = 1
    roughly: Callable[[], bool] | None = None


def survey(cls: type, functions: Iterable[Any] = ()) -> list[Watched]:
    """All values outside of `self` that methods of the class, and these functions, can change."""
    looking = _Survey()
    for each in (cls, *functions):
        looking.at(each, cls.__qualname__, None)
    return looking.finish()


def unpicklable(cls: type) -> str | None:
    """The name of a value that the class refers to and that cannot be pickled; None if none is
    found."""
    looking = _Survey()
    looking.at(cls, cls.__qualname__, None)
    for value, name in looking.met():
        try:
            pack(value)
        except Exception:  # noqa: BLE001 - pickling can raise nearly anything
            return name
    return None


class _Survey:
    def __init__(self) -> None:
        self._watched: list[Watched] = []
        self._seen: dict[int, tuple[Any, str]] = {}  # kept alive, as ids are used again
        self._classes: list[type] = []
        self._modules: dict[str, ModuleType] = {}
        self._functions: list[FunctionType] = []
        self._stores: list[Stores] = []

    def at(self, value: Any, name: str, put: Put | None) -> None:
        """Examine a value called `name`, and everything that it refers to. `put` replaces it."""
        if isinstance(value, _ATOMS) or id(value) in self._seen:
            return
        self._seen[id(value)] = value, name
        if isinstance(value, type):
            self._class(value)
        elif isinstance(value, FunctionType):
            self._function(value)
        elif isinstance(value, ModuleType):
            if is_user_module(value.__name__):
                self._modules[value.__name__] = value
        elif isinstance(value, staticmethod | classmethod):
            self.at(value.__func__, name, None)
        elif isinstance(value, property):
            self._all((value.fget, value.fset, value.fdel), name)
        elif isinstance(value, cached_property | partial | partialmethod):
            self.at(value.func, name, None)
        elif "__wrapped__" in getattr(value, "__dict__", ()):
            self.at(value.__wrapped__, name, None)
            if hasattr(value, "cache_clear"):
                self._cached(value, name)
        elif isinstance(value, tuple | frozenset):
            self._all(value, name)
        elif not self._container(value, name):
            self._object(value, name, put)

    def met(self) -> list[tuple[Any, str]]:
        """All examined values that are not code, with their names."""
        code = (type, ModuleType, *_CODE)
        return [each for each in self._seen.values() if not isinstance(each[0], code)]

    def _all(self, values: Iterable[Any], name: str) -> None:
        for each in values:
            self.at(each, name, None)

    def _class(self, cls: type) -> None:
        if not is_user_module(cls.__module__):
            return
        self._classes.append(cls)
        for name, value in vars(cls).items():
            if _is_data(cls, name) or isinstance(value, _CODE):
                self.at(value, f"`{cls.__qualname__}.{name}`", partial(setattr, cls, name))
        self._all((*cls.__bases__, type(cls)), cls.__qualname__)

    def _function(self, function: FunctionType) -> None:
        if not is_user_module(function.__module__):
            return
        code, variables = function.__code__, cells(function)
        if not is_user_module(function.__globals__.get("__name__")):
            # The function is a wrapper of an installed decorator, which refers to the user's
            # function.
            self._all(
                (each for each in map(cell_content, variables.values()) if callable(each)), ""
            )
            return
        self._functions.append(function)
        self._stores.append(stores(code))
        what = f"`{function.__qualname__}`"
        given, defaults = code.co_varnames[: code.co_argcount], function.__defaults__ or ()
        named = dict(zip(given[len(given) - len(defaults) :], defaults, strict=True))
        for name, value in (named | (function.__kwdefaults__ or {})).items():
            self.at(value, f"the default of `{name}` in {what}", None)
        for name, cell in variables.items():
            put = partial(setattr, cell, _CONTENT)
            self.at(cell_content(cell), f"`{name}`, a variable around {what},", put)
        for name in global_names(code):
            if name in function.__globals__:
                self._global(function.__globals__, name, function.__module__)
        self._all(vars(function).values(), what)

    def _cached(self, function: Any, name: str) -> None:
        """Empty the cache of `functools.lru_cache` when a call is undone; or after each call, if
        `self`, which changes, is among the cached arguments."""
        code = getattr(function.__wrapped__, "__code__", None)
        of_self = code is not None and "self" in code.co_varnames[: code.co_argcount]
        parts = 1 if of_self else MOST + 1

        def is_empty() -> bool:
            return not function.cache_info().currsize

        self._watched.append(Watched(name, is_empty, function.cache_clear, always, parts, always))

    def _global(self, around: dict[str, Any], name: str, module: str) -> None:
        self.at(around[name], _global_name(name, module), partial(around.__setitem__, name))

    def _container(self, value: Any, name: str) -> bool:
        """Watch a value that is a collection of one of Python's own types, or of a subclass.
        Returns False for all others."""
        if isinstance(value, dict):
            self._dict(value, name)
        elif isinstance(value, list | deque | set | bytearray):
            saved = value.copy()
            parts = len(value)
            restore = partial(refill, value, saved)
            same = partial(eq, value, saved)
            watched = Watched(name, same, restore, never, parts, lambda: len(value) == parts)
            self._watched.append(watched)
            if not isinstance(value, bytearray):
                self._all(value, name)
        else:
            return False
        if is_user_module(type(value).__module__):
            self._attributes(value, name)
        return True

    def _dict(
        self, value: dict[Any, Any], name: str, passing: frozenset[str] = frozenset()
    ) -> None:
        """`passing` are keys that may come and go without making a difference."""
        saved = {key: each for key, each in value.items() if key not in passing}
        keys, values = list(saved), list(saved.values())

        def same() -> bool:
            now = value
            if passing:
                now = {key: each for key, each in value.items() if key not in passing}
            return list(now) == keys and list(now.values()) == values

        restore = partial(refill, value, saved)
        size = None if passing else lambda: len(value) == len(saved)
        self._watched.append(Watched(name, same, restore, never, 10 * len(keys), size))
        self._all(values, name)

    def _object(self, value: Any, name: str, put: Put | None) -> None:
        cls = type(value)
        if isinstance(value, Enum):
            self.at(cls, name, None)
        elif is_user_module(cls.__module__):
            self.at(cls, name, None)
            self._attributes(value, name)
        elif put is not None and cls is count:
            numbers = counted(value)
            self._watched.append(_replaced(value, name, put, str, lambda _: count(*numbers)))
        elif put is not None and (_hashes(cls) is None or isinstance(value, Random)):
            # not loggers or clients, for example: they change as they work
            self._whole(value, name, put)

    def _attributes(self, value: Any, name: str) -> None:
        cls = type(value)
        # hashed by its content, which therefore stays the same
        frozen = _hashes(cls) not in (None, object.__hash__)
        attributes = getattr(value, "__dict__", None)
        if type(attributes) is dict:
            lazy = (
                each for each in dir(cls) if isinstance(getattr_static(cls, each), cached_property)
            )
            if frozen:
                self._all(attributes.values(), name)
            else:
                self._dict(attributes, name, frozenset(lazy))
        for owner in cls.__mro__:
            for slot, member in list(vars(owner).items()):
                if isinstance(member, MemberDescriptorType) and is_user_module(owner.__module__):
                    read = partial(getattr, value, slot, ABSENT)
                    self.at(read(), name, partial(object.__setattr__, value, slot))
                    if not frozen:
                        self._bound(name, read, partial(object.__setattr__, value, slot))

    def _whole(self, value: Any, name: str, put: Put) -> None:
        """Watch an object of an installed class. Its pickles are compared, and it is restored from
        one."""
        try:
            packed = pack(value)
            unpack(packed)
        except Exception:  # noqa: BLE001 - pickling can raise nearly anything
            return
        watched = _replaced(value, name, put, pack, unpack)
        parts = len(packed) // 100 + 100
        self._watched.append(watched._replace(parts=parts, roughly=always))

    def finish(self) -> list[Watched]:
        """Watch the names that the code assigns to, after all code was examined."""
        self._look_into_modules()
        attributes = frozenset[str]().union(*(each.attributes for each in self._stores))
        of_locals = frozenset[str]().union(*(each.of_locals for each in self._stores))
        any_name = any(each.any for each in self._stores)
        for cls in self._classes:
            names = attributes | {each for each in of_locals if _has_data(cls, each)}
            if any_name:
                names |= {each for each in vars(cls) if _is_data(cls, each)}
            for name in sorted(names):
                self._bound_in(cls, name, f"`{cls.__qualname__}.{name}`")
        for module in self._modules.values():
            for name in sorted(attributes):
                self._bound_in(module, name, _global_name(name, module.__name__))
        for function, stored in zip(self._functions, self._stores, strict=True):
            self._bound_around(function, stored)
            for name in sorted(attributes & set(vars(function))):
                self._bound_in(function, name, f"`{function.__qualname__}.{name}`")
        return self._watched

    def _look_into_modules(self) -> None:
        """Examine what functions refer to as `module.name`."""
        looked: set[tuple[str, str]] = set()
        while True:
            every = (code for each in self._functions for code in nested_code(each.__code__))
            names = {name for code in every for name in code.co_names}
            found = {
                (module, name)
                for module, loaded in self._modules.items()
                for name in names
                if name in vars(loaded)
            }
            if found <= looked:
                return
            for module, name in sorted(found - looked):
                self._global(vars(self._modules[module]), name, module)
            looked |= found

    def _bound_around(self, function: FunctionType, stored: Stores) -> None:
        around = function.__globals__
        for name in sorted(stored.globals):
            read = partial(around.get, name, ABSENT)
            put = partial(put_item, around, name)
            self._bound(_global_name(name, function.__module__), read, put)
        for name, cell in cells(function).items():
            if name in stored.around:
                what = f"`{name}`, a variable around `{function.__qualname__}`,"
                self._bound(what, partial(cell_content, cell), partial(setattr, cell, _CONTENT))

    def _bound_in(self, owner: Any, name: str, label: str) -> None:
        read = partial(vars(owner).get, name, ABSENT)
        self._bound(label, read, partial(put_attribute, owner, name))

    def _bound(self, name: str, read: Callable[[], Any], put: Put) -> None:
        value = read()

        def same() -> bool:
            return read() is value

        def similar() -> bool:
            return alike(read(), value)

        self._watched.append(Watched(name, same, partial(put, value), similar))


def _replaced(
    value: Any, name: str, put: Put, write: Callable[[Any], Any], read: Callable[[Any], Any]
) -> Watched:
    """Watch an object that cannot be changed back, so a new one takes its place: what `read` makes
    of the result of `write`."""
    present, written = [value], write(value)

    def same() -> bool:
        return bool(write(present[0]) == written)

    def restore() -> None:
        present[0] = read(written)
        put(present[0])

    return Watched(name, same, restore, lambda: alike(present[0], read(written)))


_CODE = (FunctionType, staticmethod, classmethod, property, cached_property, partialmethod)
_CONTENT = "cell_contents"


def _hashes(cls: type) -> Any:
    return cls.__hash__


def _is_data(cls: type, name: str) -> bool:
    """Whether a class's attribute is a constant, and not code or something that Python itself
    adds."""
    if name.startswith("__") and name.endswith("__"):
        return False
    if name.startswith("_") and name.endswith("_") and issubclass(cls, Enum):
        return False
    value = vars(cls)[name]
    if name in ("_abc_impl", "_field_defaults") or isinstance(
        value, (*_CODE, MemberDescriptorType)
    ):
        return False
    return not isinstance(value, Enum)


def _has_data(cls: type, name: str) -> bool:
    return any(name in vars(each) and _is_data(each, name) for each in cls.__mro__)


def _global_name(name: str, module: str) -> str:
    return f"global `{name}` of module `{module}`"


def cells(function: FunctionType) -> dict[str, Any]:
    """The variables around a function, by name."""
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def put_item(around: dict[str, Any], name: str, value: Any) -> None:
    """Set or delete a global variable."""
    if value is ABSENT:
        around.pop(name, None)
    else:
        around[name] = value


def put_attribute(owner: Any, name: str, value: Any) -> None:
    """Set or delete an attribute of a class, a module or a function."""
    if value is not ABSENT:
        setattr(owner, name, value)
    elif name in vars(owner):
        delattr(owner, name)


def refill(container: Any, saved: Any) -> None:
    """Replace the content of a collection by that of a copy."""
    container.clear()
    if isinstance(saved, list | deque | bytearray):
        container.extend(saved)
    else:
        container.update(saved)


def alike(one: Any, other: Any) -> bool:
    """Whether two values are equal in all parts."""
    try:
        return one is other or structural_digest(one) == structural_digest(other)
    except Exception:  # noqa: BLE001 - a value that cannot be pickled cannot be compared
        return False
