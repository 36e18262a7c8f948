"""Distinguishes a moved or edited function from a different one with the same name."""

import dis
import inspect
import pkgutil
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b
from numbers import Number
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from paxos_ray.handles.identified import Identified
from paxos_ray.handles.method_object import MethodObject, plain_method
from paxos_ray.machines.user_code.applications import key_of, with_ordinary_names
from paxos_ray.machines.user_code.bytecode import (
    assignments,
    global_names,
    imported_by,
    names_in,
)
from paxos_ray.machines.user_code.digests.structural_digest import cell_content
from paxos_ray.machines.user_code.reductions.common import attributes_of
from paxos_ray.machines.user_code.user_modules import is_user_module

_DEPTHS: Final = 6, 4, 2  # a digest uses the greatest reference depth that fits the budget
_BUDGET: Final = 5_000  # in values; code and strings are weighted by length
_MAX_ITEMS: Final = 256  # a larger container contributes only its type
_BY_TEXT: Final = str, bytes, Number, Enum, PurePath
_PADDING: Final = frozenset(("EXTENDED_ARG", "NOP", "PUSH_NULL"))

PackedOrigin = tuple[str, str, bool, bytes]


class Origin(NamedTuple):
    """Where a function is defined, or for a bound method, where its object's class is.

    `is_beside_actor` is true if that module also defines the actor class. `digest` covers the code
    and does not depend on its location.
    """

    module: str
    qualified_name: str
    is_beside_actor: bool
    digest: bytes

    def __str__(self) -> str:
        return f"{self.module}.{self.qualified_name}".lstrip(".")

    @property
    def name(self) -> str:
        """The last part of the function's name."""
        return self.qualified_name.rpartition(".")[2]

    def succeeds(self, earlier: Origin) -> bool:
        """Return whether this is the `earlier` function, possibly either edited or moved."""
        if self.digest and self.digest == earlier.digest:
            return True
        # The actor's module can be `__main__` in one program and imported in the next.
        are_beside_actor = self.is_beside_actor and earlier.is_beside_actor
        if self.module == earlier.module or are_beside_actor:
            return self.qualified_name == earlier.qualified_name
        return self._has_moved_in_library(earlier)

    def _has_moved_in_library(self, earlier: Origin) -> bool:
        """Return whether a library upgrade moved the function, possibly also editing it.

        In that case, its old name is either an alias or gone.
        """
        if is_user_module(self.module) or _package(self.module) != _package(earlier.module):
            return False
        with suppress(Exception):  # an import can raise anything
            former = pkgutil.resolve_name(f"{earlier.module}:{earlier.qualified_name}")
            return bool(former.__module__ == self.module)
        return True


class OriginReader:
    """Reads function origins for one deployment of the class `actor`.

    Reads each function once and keeps no reference to it. Thread-safe.
    """

    def __init__(self, actor: type) -> None:
        self._actor_module, self._actor_name = key_of(actor)
        self._known: dict[tuple[str, str], PackedOrigin] = {}
        self._lock = threading.Lock()
        self._variables = _variable_names(actor)

    def read(self, callables: Iterable[Any]) -> tuple[PackedOrigin, ...]:
        """Return the functions' origins, sorted. This package's functions are omitted."""
        found = set()
        for each in callables:
            is_function = type(each) is FunctionType
            if is_function and (known := self._known.get((each.__module__, each.__qualname__))):
                found.add(known)
            else:
                with suppress(Exception):  # attribute access on user objects can raise anything
                    found.update(self._origins_of(plain_method(each)))
        return tuple(sorted(found))

    def _origins_of(self, function: Any) -> Iterator[PackedOrigin]:
        from paxos_ray.durable.code.code_reader import (
            remote_actor_class,
            remote_function,
            remote_name,
        )

        name = remote_name(function)
        if name and (cls := remote_actor_class(function)):
            yield "", f"{cls}.{name}", False, b""  # its code is in another process
            return
        if type(function) is MethodType and not isinstance(function.__self__, type):
            # Distinguish instances of a class by the global variables that hold them, if any.
            if variable := self._variables.get(id(function.__self__)):
                yield self._origin(("", f"{variable}.{function.__name__}()"), function.__self__)
        for definition in _definitions_of(remote_function(function) if name else function):
            place = key_of(definition)
            module, _ = place
            is_actor = place == (self._actor_module, self._actor_name)
            if type(module) is str and not module.startswith("paxos_ray.") and not is_actor:
                yield self._origin(place, definition)

    def _origin(self, place: tuple[str, str], definition: Any) -> PackedOrigin:
        with self._lock:  # a new host may replay a thousand runs concurrently
            if place not in self._known:
                module, _ = place
                self._known[place] = *place, module == self._actor_module, _digest_of(definition)
        return self._known[place]


def _variable_names(actor: type) -> dict[int, str]:
    """Return the names of the globals that a class's methods use, keyed by `id(value)`."""
    members = (member for cls in actor.__mro__ for member in vars(cls).copy().values())
    methods = (inspect.unwrap(each) for each in members if type(each) is FunctionType)
    return {
        id(method.__globals__[name]): name
        for method in methods
        if type(method) is FunctionType
        for name in sorted(global_names(method.__code__))
        if name in method.__globals__
    }


def _definitions_of(function: Any) -> list[Any]:
    """Return the functions or classes that identify a callable."""
    if type(function) is FunctionType and function.__name__ == "<lambda>":
        used = list(map(function.__globals__.get, global_names(function.__code__)))
        modules = [vars(each) for each in used if type(each) is ModuleType]
        used += (module.get(name) for module in modules for name in function.__code__.co_names)
        return [each for each in used if type(each) in (FunctionType, BuiltinFunctionType)]
    if type(function) is MethodType:
        function = function.__self__
    if isinstance(function, partial):  # its components are read separately
        return []
    is_named = isinstance(function, FunctionType | BuiltinFunctionType | type)
    return [function if is_named or "__wrapped__" in attributes_of(function) else type(function)]


def _digest_of(definition: Any) -> bytes:
    """Return a definition's digest, or empty bytes if it cannot be read."""
    for depth in _DEPTHS:
        with suppress(Exception):  # it is too large, or a step is changing a variable
            return _hashed(_ContentReader(definition).read(depth))
    return b""


class _ContentReader:
    """Reads a `definition` and the code and constants it refers to.

    Unlike a fingerprint, this ignores module names. It also pickles nothing, because on a host, a
    global variable may already hold a large model.
    """

    def __init__(self, definition: Any) -> None:
        self._root = definition
        self._package = _package(definition.__module__)
        self._depths: dict[int, int] = {}  # how deeply each definition was read, by `id`
        self._budget = _BUDGET

    def read(self, depth: int) -> object:
        """Return the content as plain values. Raises `OverflowError` if it is over budget."""
        return self._content(self._root, depth)

    def _spend(self, cost: int) -> None:
        self._budget -= cost
        if self._budget < 0:
            raise OverflowError

    def _content(self, value: Any, depth: int, names: Iterable[str] = ()) -> object:
        """Return a value's content. For a module, only the members in `names` are included."""
        kind = type(value)
        self._spend(1 + len(value) // 10_000 if kind in (str, bytes) else 1)
        if issubclass(kind, _BY_TEXT):
            return repr(value)
        if not depth:
            return kind.__name__
        if kind is ModuleType:
            is_own = self._is_own(value.__name__)
            return self._members(vars(value), names, depth, names) if is_own else value.__name__
        if kind in (list, tuple, dict, set, frozenset) and len(value) <= _MAX_ITEMS:
            if kind in (set, frozenset):
                return sorted(repr(self._content(each, 0)) for each in list(value))
            items = [*value, *value.values()] if kind is dict else value
            return [self._content(each, depth - 1) for each in items]
        if kind is partial:
            return self._content([value.func, *value.args, value.keywords], depth)
        if kind in (staticmethod, classmethod):
            return self._content(value.__func__, depth)
        if kind is MethodType or issubclass(kind, MethodObject):
            return self._content([value.__func__, value.__self__], depth)
        if issubclass(kind, FunctionType | BuiltinFunctionType | type):
            return self._definition(value, depth)
        return self._instance(value, depth)

    def _definition(self, value: Any, depth: int) -> object:
        if type(value) is BuiltinFunctionType or not self._is_own(value.__module__):
            return value.__module__, value.__name__
        if self._depths.get(id(value), 0) >= depth:
            return value.__name__
        self._depths[id(value)] = depth
        if isinstance(value, type):
            names = (
                n for n in vars(value).copy() if n[:2] != "__" or n in ("__init__", "__call__")
            )
            return self._members(vars(value), names, depth), self._content(value.__bases__, depth)
        code = value.__code__
        scope = value.__globals__
        self._spend(len(code.co_code) // 20)
        constants = set(global_names(code)) - assignments(code).globals
        attributes = names_in(code)
        held = []
        # A step's own closure variables differ between runs and are treated as its arguments.
        if value is not self._root or "<" not in value.__qualname__:
            cells = map(cell_content, value.__closure__ or ())
            held = [value.__defaults__, value.__kwdefaults__, *cells]
        return (
            _instructions_digest(code),
            list(map(with_ordinary_names, imported_by(code, scope.get("__package__")))),
            self._members(scope, constants, depth, attributes),
            self._content([*held, inspect.unwrap(value)], depth),
        )

    def _instance(self, value: Any, depth: int) -> object:
        kind = type(value)
        attributes = dict(attributes_of(value))
        if "__wrapped__" in attributes:
            return self._content(attributes["__wrapped__"], depth - 1)
        if issubclass(kind, Identified):
            identifiers = value._identifiers()  # noqa: SLF001 - internal API
            return [each for each in identifiers if type(each) is str]
        if kind.__module__ == "logging":  # a logger is named after its module
            return kind.__name__
        if self._is_own(kind.__module__):
            members = self._members(attributes, attributes, depth)
        else:
            members = self._members(attributes, (n for n in attributes if n[:1] != "_"), depth=1)
        return self._content(kind, depth - 1), members

    def _members(
        self, scope: Mapping[str, Any], names: Iterable[str], depth: int, used: Iterable[str] = ()
    ) -> object:
        present = (name for name in sorted(names) if name in scope)
        return [(name, self._content(scope[name], depth - 1, used)) for name in present]

    def _is_own(self, module: str | None) -> bool:
        return is_user_module(module) or _package(module or "") == self._package


@lru_cache(maxsize=4096)
def _instructions_digest(code: CodeType) -> bytes:
    """Return a digest of a code object's normalized instructions.

    Raw bytecode depends on whether a global name is imported or defined in the same module.
    """
    parts: list[object] = []
    for each in dis.get_instructions(code):
        if each.opcode in dis.hasconst:
            constant = code.co_consts[each.arg or 0]
            if type(constant) is CodeType:
                constant = _instructions_digest(constant)
            parts.append(sorted(map(repr, constant)) if type(constant) is frozenset else [constant])
        elif each.opcode in dis.hasname:
            parts.append(each.argval)
        elif each.opname not in _PADDING:
            parts.append((each.opname, None if each.opcode in dis.hasjrel else each.arg))
    return _hashed(parts)


def _hashed(content: object) -> bytes:
    return blake2b(ascii(content).encode(), digest_size=8).digest()


def _package(module: str) -> str:
    return module.partition(".")[0].lstrip("_")  # for example, `_pickle` belongs to `pickle`
