"""Finds a class's mutable constants and determines how to compare and restore them.

See `ConstantGuard`.

A *blind spot* is a constant or code that could let a method modify its class unnoticed. Such a
change makes citizens diverge, because new citizens do not have it. To at least keep it from
affecting other objects, a class with a blind spot is not shared (see `deployed_class`). These
checks err on the side of not sharing. They cover the class's own code, but not functions that
arrive later, such as `migrate`.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum
from functools import cached_property, partial, partialmethod
from inspect import getattr_static
from itertools import count
from operator import eq
from random import Random
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any, NamedTuple

from paxos_ray.machines.user_code.by_value import pack, unpack
from paxos_ray.machines.user_code.bytecode import assignments, closure_of, global_names, names_in
from paxos_ray.machines.user_code.digests.structural_digest import (
    ABSENT,
    cell_content,
    structural_digest,
)
from paxos_ray.machines.user_code.reductions.common import count_arguments
from paxos_ray.machines.user_code.user_modules import is_user_module

MAX_COST = 20_000
"""The maximum total `cost` of the constants that are fully compared after each call.

A list element costs 1 and a dict key costs 10. The comparison takes up to 25 µs.
"""

_ATOMS = (type(None), bool, int, float, complex, str, bytes)

Setter = Callable[[Any], None]
"""Sets a variable."""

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


def always() -> bool:
    """Return True. Used as the check for a constant that is never compared."""
    return True


def never() -> bool:
    """Return False. Used as `is_equal` for a constant where every change counts."""
    return False


class Constant(NamedTuple):
    """One place where a constant may change.

    Attributes:
        is_unchanged: Returns whether the constant still has its original value.
        restore: Restores the original value.
        is_equal: Returns whether a changed value still equals the original.
        cost: The length of a list of numbers that would take equally long to compare.
        looks_unchanged: A faster check, used when the cost is too high.
    """

    name: str
    is_unchanged: Callable[[], bool]
    restore: Callable[[], None]
    is_equal: Callable[[], bool] = never
    cost: int = 1
    looks_unchanged: Callable[[], bool] | None = None


def within_budget(constants: Iterable[Constant]) -> list[Constant]:
    """Return the constants, with the faster check for those that would exceed `MAX_COST`."""
    affordable = []
    budget = MAX_COST
    for constant in constants:
        if constant.cost <= budget or constant.looks_unchanged is None:
            budget -= constant.cost
            affordable.append(constant)
        else:
            affordable.append(constant._replace(is_unchanged=constant.looks_unchanged))
    return affordable


def unpicklable(cls: type) -> str | None:
    """Return the name of an unpicklable value that the class refers to, if one is found."""
    finder = ConstantFinder()
    finder.visit(cls, cls.__qualname__, None)
    for value, name in finder.visited_values():
        try:
            pack(value)
        except Exception:  # noqa: BLE001 - pickling can raise nearly anything
            return name
    return None


class ConstantFinder:
    """Traverses values and collects the constants among them."""

    def __init__(self) -> None:
        self.constants: list[Constant] = []
        self._seen: dict[int, tuple[Any, str]] = {}  # keeps values alive, since IDs are reused
        self.classes: list[type] = []
        self._modules: dict[str, ModuleType] = {}
        self.functions: list[FunctionType] = []
        self._unwatched: list[Any] = []  # values that are not compared, or not restored in place
        self._special_names: set[str] = set()  # names of skipped class attributes

    def visit(self, value: Any, name: str, setter: Setter | None) -> None:
        """Examine a value and everything it refers to. `setter` replaces the value."""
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
            self.visit(value.__func__, name, None)
        elif isinstance(value, property):
            self._visit_all((value.fget, value.fset, value.fdel), name)
        elif isinstance(value, cached_property | partial | partialmethod):
            self.visit(value.func, name, None)
            self._unwatched += (
                *getattr(value, "args", ()),
                *getattr(value, "keywords", {}).values(),
            )
        elif "__wrapped__" in getattr(value, "__dict__", ()):
            self.visit(value.__wrapped__, name, None)
            self._unwatched.append(value)
            if hasattr(value, "cache_clear"):
                self._watch_cache(value, name)
        elif isinstance(value, tuple | frozenset):
            self._visit_all(value, name)
        elif not self._container(value, name):
            self._object(value, name, setter)

    def visited_values(self) -> list[tuple[Any, str]]:
        """Return all examined values other than code, with their names."""
        code = (type, ModuleType, *_CODE)
        return [each for each in self._seen.values() if not isinstance(each[0], code)]

    def has_blind_spots(self) -> bool:
        """Return whether a method may modify something unwatched. Call this last."""
        return (
            not all(map(_is_immutable, self._unwatched))
            or any(_uses_reflection(function, self._special_names) for function in self.functions)
            or (bool(self.constants) and any(map(_runs_outside_calls, self.functions)))
        )

    def _visit_all(self, values: Iterable[Any], name: str) -> None:
        for value in list(values):  # other threads may change them
            self.visit(value, name, None)

    def _class(self, cls: type) -> None:
        if not is_user_module(cls.__module__):
            return
        self.classes.append(cls)
        for name, value in vars(cls).copy().items():
            if is_data(cls, name) or isinstance(value, _CODE):
                self.visit(value, f"`{cls.__qualname__}.{name}`", partial(setattr, cls, name))
            elif isinstance(value, list | dict | set):
                self._special_names.add(name)
            elif isinstance(value, Enum):
                self._unwatched += vars(value).copy().values()
        self._visit_all((*cls.__bases__, type(cls)), cls.__qualname__)

    def _function(self, function: FunctionType) -> None:
        if not is_user_module(function.__module__):
            self._unwatched += _hidden_values(function)
            return
        code, variables = function.__code__, closure_of(function)
        if not is_user_module(function.__globals__.get("__name__")):
            # This wrapper comes from an installed decorator and refers to the user's function.
            self._visit_all(
                (content for content in map(cell_content, variables.values()) if callable(content)),
                "",
            )
            self._unwatched += _hidden_values(function)
            return
        self.functions.append(function)
        label = f"`{function.__qualname__}`"
        for name, value in defaults_of(function).items():
            self.visit(value, f"the default of `{name}` in {label}", None)
        for name, cell in variables.items():
            setter = partial(setattr, cell, _CONTENT)
            self.visit(cell_content(cell), f"`{name}`, a variable around {label},", setter)
        for name in global_names(code):
            if name in function.__globals__:
                self._global(function.__globals__, name, function.__module__)
        self._visit_all(vars(function).copy().values(), label)

    def _watch_cache(self, function: Any, name: str) -> None:
        """Clear a `functools.lru_cache` whenever a call is rolled back.

        If the mutable `self` is among the cached arguments, clear it after every call.
        """
        code = getattr(function.__wrapped__, "__code__", None)
        of_self = code is not None and "self" in code.co_varnames[: code.co_argcount]
        cost = 1 if of_self else MAX_COST + 1

        def is_empty() -> bool:
            return not function.cache_info().currsize

        self.constants.append(Constant(name, is_empty, function.cache_clear, always, cost, always))

    def _global(self, namespace: dict[str, Any], name: str, module: str) -> None:
        self.visit(
            namespace[name], _global_name(name, module), partial(namespace.__setitem__, name)
        )

    def _container(self, value: Any, name: str) -> bool:
        """Watch a built-in collection or a subclass of one. Returns False for other values."""
        if isinstance(value, dict):
            self._dict(value, name)
        elif isinstance(value, list | deque | set | bytearray):
            saved = value.copy()
            cost = len(value)
            restore = partial(_refill, value, saved)
            is_unchanged = partial(eq, value, saved)
            constant = Constant(
                name, is_unchanged, restore, never, cost, lambda: len(value) == cost
            )
            self.constants.append(constant)
            if not isinstance(value, bytearray):
                self._visit_all(value, name)
        else:
            return False
        if is_user_module(type(value).__module__):
            self._attributes(value, name)
        return True

    def _dict(
        self, value: dict[Any, Any], name: str, ignored: frozenset[str] = frozenset()
    ) -> None:
        """Watch a dict. Adding or removing the `ignored` keys does not count as a change."""
        items = value.copy().items() if type(value) is dict else list(value.items())
        saved = {key: item for key, item in items if key not in ignored}
        keys, values = list(saved), list(saved.values())

        def is_unchanged() -> bool:
            current = value
            if ignored:
                current = {key: item for key, item in value.items() if key not in ignored}
            return list(current) == keys and list(current.values()) == values

        restore = partial(_refill, value, saved)
        size = None if ignored else lambda: len(value) == len(saved)
        self.constants.append(Constant(name, is_unchanged, restore, never, 10 * len(keys), size))
        self._visit_all(values, name)
        self._unwatched += keys

    def _object(self, value: Any, name: str, setter: Setter | None) -> None:
        cls = type(value)
        if isinstance(value, Enum):
            self.visit(cls, name, None)
        elif is_user_module(cls.__module__):
            self.visit(cls, name, None)
            self._attributes(value, name)
            if any(
                base.__module__ not in ("abc", "typing") and not is_user_module(base.__module__)
                for base in cls.__mro__[:-1]
            ):
                self._unwatched.append(value)  # an installed base can have state of its own
        else:
            self._installed_object(value, name, setter)

    def _installed_object(self, value: Any, name: str, setter: Setter | None) -> None:
        self._unwatched.append(value)
        cls = type(value)
        if setter is not None and cls is count:
            numbers = count_arguments(value)
            self.constants.append(_replaced(value, name, setter, str, lambda _: count(*numbers)))
        elif setter is not None and (_hash_method(cls) is None or isinstance(value, Random)):
            # This excludes objects such as loggers and clients, which change during normal use.
            self._watch_pickle(value, name, setter)

    def _attributes(self, value: Any, name: str) -> None:
        cls = type(value)
        # An object that is hashed by its content is taken to be immutable.
        frozen = _hash_method(cls) not in (None, object.__hash__)
        lazy = [
            key for key in dir(cls) if isinstance(getattr_static(cls, key, None), cached_property)
        ]
        if lazy or (frozen and not _is_frozen_dataclass(cls)):
            self._unwatched.append(value)
        attributes = getattr(value, "__dict__", None)
        if type(attributes) is dict:
            if frozen:
                self._visit_all(attributes.copy().values(), name)
            else:
                self._dict(attributes, name, frozenset(lazy))
        for owner in cls.__mro__:
            for slot, member in vars(owner).copy().items():
                if isinstance(member, MemberDescriptorType) and is_user_module(owner.__module__):
                    read = partial(getattr, value, slot, ABSENT)
                    self.visit(read(), name, partial(object.__setattr__, value, slot))
                    if not frozen:
                        self._watch_binding(name, read, partial(object.__setattr__, value, slot))

    def _watch_pickle(self, value: Any, name: str, setter: Setter) -> None:
        """Watch an instance of an installed class, using pickles to compare and restore it."""
        try:
            packed = pack(value)
            unpack(packed)
        except Exception:  # noqa: BLE001 - pickling can raise nearly anything
            return
        constant = _replaced(value, name, setter, pack, unpack)
        cost = len(packed) // 100 + 100
        self.constants.append(constant._replace(cost=cost, looks_unchanged=always))

    def finish(self) -> list[Constant]:
        """Watch the names that the code assigns to. Call this after visiting all code."""
        self._visit_modules()
        found = [assignments(function.__code__) for function in self.functions]
        attributes = frozenset[str]().union(*(item.attributes for item in found))
        of_locals = frozenset[str]().union(*(item.of_locals for item in found))
        any_name = any(item.by_setattr for item in found)
        for cls in self.classes:
            names = attributes | {item for item in of_locals if _has_data(cls, item)}
            if any_name:
                names |= {item for item in vars(cls).copy() if is_data(cls, item)}
            for name in sorted(names):
                self._watch_attribute(cls, name, f"`{cls.__qualname__}.{name}`")
        for module in self._modules.values():
            for name in sorted(attributes):
                self._watch_attribute(module, name, _global_name(name, module.__name__))
        for function in self.functions:
            self._watch_variables(function)
            for name in sorted(attributes & set(vars(function))):
                self._watch_attribute(function, name, f"`{function.__qualname__}.{name}`")
        return self.constants

    def _visit_modules(self) -> None:
        """Examine the values that functions refer to as `module.name`."""
        visited: set[tuple[str, str]] = set()
        while True:
            names = {name for function in self.functions for name in names_in(function.__code__)}
            references = {
                (module, name)
                for module, loaded in self._modules.items()
                for name in names
                if name in vars(loaded)
            }
            if references <= visited:
                return
            for module, name in sorted(references - visited):
                self._global(vars(self._modules[module]), name, module)
            visited |= references

    def _watch_variables(self, function: FunctionType) -> None:
        assigned = assignments(function.__code__)
        namespace = function.__globals__
        for name in sorted(assigned.globals):
            read = partial(namespace.get, name, ABSENT)
            setter = partial(_set_global, namespace, name)
            self._watch_binding(_global_name(name, function.__module__), read, setter)
        for name, cell in closure_of(function).items():
            if name in assigned.nonlocals:
                label = f"`{name}`, a variable around `{function.__qualname__}`,"
                self._watch_binding(
                    label, partial(cell_content, cell), partial(setattr, cell, _CONTENT)
                )

    def _watch_attribute(self, owner: Any, name: str, label: str) -> None:
        read = partial(vars(owner).get, name, ABSENT)
        self._watch_binding(label, read, partial(_set_attribute, owner, name))

    def _watch_binding(self, name: str, read: Callable[[], Any], setter: Setter) -> None:
        value = read()

        def is_unchanged() -> bool:
            return read() is value

        def is_equal() -> bool:
            return _are_equal(read(), value)

        self.constants.append(Constant(name, is_unchanged, partial(setter, value), is_equal))


def _replaced(
    value: Any, name: str, setter: Setter, write: Callable[[Any], Any], read: Callable[[Any], Any]
) -> Constant:
    """Watch an object that cannot be restored in place.

    Restoring it substitutes a new object, `read(write(value))`.
    """
    current, saved = [value], write(value)

    def is_unchanged() -> bool:
        return bool(write(current[0]) == saved)

    def restore() -> None:
        current[0] = read(saved)
        setter(current[0])

    return Constant(name, is_unchanged, restore, lambda: _are_equal(current[0], read(saved)))


_CODE = (FunctionType, staticmethod, classmethod, property, cached_property, partialmethod)
_CONTENT = "cell_contents"


def _hash_method(cls: type) -> Any:
    return cls.__hash__


def is_data(cls: type, name: str) -> bool:
    """Return whether a class attribute is a constant, not code or a Python internal."""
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
    return any(name in vars(base) and is_data(base, name) for base in cls.__mro__)


def _global_name(name: str, module: str) -> str:
    return f"global `{name}` of module `{module}`"


def defaults_of(function: FunctionType) -> dict[str, Any]:
    """Return a function's default arguments by name."""
    code = function.__code__
    parameters, defaults = code.co_varnames[: code.co_argcount], function.__defaults__ or ()
    named = dict(zip(parameters[len(parameters) - len(defaults) :], defaults, strict=True))
    return named | (function.__kwdefaults__ or {})


def _set_global(namespace: dict[str, Any], name: str, value: Any) -> None:
    """Set or delete a global variable."""
    if value is ABSENT:
        namespace.pop(name, None)
    else:
        namespace[name] = value


def _set_attribute(owner: Any, name: str, value: Any) -> None:
    """Set or delete an attribute of a class, a module or a function."""
    if value is not ABSENT:
        setattr(owner, name, value)
    elif name in vars(owner):
        delattr(owner, name)


def _refill(container: Any, saved: Any) -> None:
    """Replace a collection's contents with the saved copy's."""
    container.clear()
    if isinstance(saved, list | deque | bytearray):
        container.extend(saved)
    else:
        container.update(saved)


def _are_equal(one: Any, other: Any) -> bool:
    """Return whether two values are structurally equal."""
    try:
        return one is other or structural_digest(one) == structural_digest(other)
    except Exception:  # noqa: BLE001 - a value that cannot be pickled cannot be compared
        return False


def _is_immutable(value: Any) -> bool:
    """Return whether a value is known to be immutable.

    Classes, functions and enum members count as immutable because they are examined separately.
    """
    cls: Any = type(value)
    if cls in _IMMUTABLE_TYPES or isinstance(value, type | FunctionType | Enum):
        return True
    if isinstance(value, tuple | frozenset):
        return all(map(_is_immutable, value))
    if cls is BuiltinFunctionType:  # may be a bound method, such as a list's `append`
        return isinstance(value.__self__, ModuleType) or _is_immutable(value.__self__)
    if cls.__name__ == "_tuplegetter":  # a field of a named tuple
        return True
    return cls.__module__.partition(".")[0] in _IMMUTABLE_MODULES and cls.__hash__ is not None


def _is_frozen_dataclass(cls: type) -> bool:
    """Return whether `cls` is a dataclass whose instances reject attribute assignment."""
    return bool(getattr(getattr(cls, "__dataclass_params__", None), "frozen", False))


def _hidden_values(function: FunctionType) -> list[Any]:
    """Return the closure values of an installed function, such as a decorator's cache.

    Standard library functions are skipped.
    """
    if str(function.__globals__.get("__name__")).partition(".")[0] in sys.stdlib_module_names:
        return []
    return [cell_content(cell) for cell in function.__closure__ or ()]


def _runs_outside_calls(function: FunctionType) -> bool:
    """Return whether pickle or the garbage collector calls the function, unguarded."""
    generated = str(function.__module__).startswith("namedtuple_")
    return function.__name__ in _RUN_OUTSIDE_CALLS and not generated


def _uses_reflection(function: FunctionType, special_names: set[str]) -> bool:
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
