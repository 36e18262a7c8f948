"""Finds code that hosts run but the actor class's fingerprint does not cover.

This includes classes passed in arguments, module members and modules that methods import.
"""

import gc
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, ForwardRef, get_args, get_origin

from paxos_ray.durable.code.code_reader import ActorCodeReader, digest_of
from paxos_ray.durable.code.late_imports import import_part, late_modules
from paxos_ray.durable.data.deployment_fields import Parts
from paxos_ray.machines.user_code.annotations import annotations_of
from paxos_ray.machines.user_code.bytecode import CACHED, names_in
from paxos_ray.machines.user_code.digests.fingerprint import enclosed_functions
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.machines.user_code.reductions.process_values import is_generator, reduce_fresh
from paxos_ray.machines.user_code.user_modules import is_user_module

_DOTTED_NAME = re.compile(r"[^\W\d][\w.]*")
_HIDDEN = "<content>"  # stands in for the module in part names


class Reach(ActorCodeReader):
    """Reads a deployment's `roots` and everything reachable from their code.

    A class or module member is *in use* if it appears in an annotation, or if code in use names it
    or one of its attributes. Its digest then covers everything it refers to. Anything else may be
    unrelated and have values that vary between runs, so only its own code is covered.
    """

    def __init__(self, roots: tuple[Any, ...], companions: Iterable[type]) -> None:
        super().__init__()
        self.related: dict[type, None] = {}
        """The classes that appear in annotations, and their subclasses."""
        self.seeded: set[str] = set()
        """The functions and classes that use a random generator that is copied as is."""
        self._functions: list[FunctionType] = []
        self._names: set[str] = set()
        self._modules: dict[ModuleType, None] = {}
        self._searched: set[str] = set()  # modules whose members are looked up dynamically
        self._hidden: list[tuple[str, Any]] = []  # see `_content_of`
        self._owner = "args="
        self._has_unseeded = False
        self._used: dict[int, Any] = {}
        self.of(roots)
        self._covered = set(self.classes)
        self._companions = list(companions)
        if "__subclasses__" in self._names:
            for cls in self.classes:
                self._relate(cls, {}, set())
        # Reading a value can bring more values into use.
        while True:
            found = self._mark_newly_used()
            if not found:
                break
            for value in found:
                with suppress(Exception):  # reducing user values can raise anything
                    self.of(value)
        self.imports = late_modules(self._functions)
        """The user modules that are imported inside functions."""

    def is_in_use(self, value: Any) -> bool:
        """Return whether a class or module member that the roots do not cover is in use."""
        return id(value) in self._used

    def outline(self) -> str:
        """Return a digest of the functions in use, excluding the values they refer to."""
        digests = {digest_of(code_in(function)) for function in self._functions}
        return digest_of(sorted(digests))[:16]

    def parts(self) -> Parts:
        """Return the digests of everything that the roots do not cover."""
        digests: dict[str, set[str]] = {}
        marks = []  # the names of the parts that have no digest: see `Parts`
        if self._has_unseeded:
            marks.append("fresh generators")
        for name, value in self.candidates():
            with suppress(Exception):  # reducing user values can raise anything
                if self.is_in_use(value):
                    digests.setdefault(name, set()).add(digest_of(value))
                elif isinstance(value, type | FunctionType):
                    marks.append(f"{name} {digest_of(code_in(value))[:16]}")
        parts = {name: digest_of(sorted(each))[:16] for name, each in digests.items()}
        parts.update(import_part(module, code) for module, code in self.imports.items())
        parts.update(dict.fromkeys(marks, ""))
        return dict(sorted(parts.items()))

    def candidates(self) -> Iterator[tuple[str, Any]]:
        """Yield the name and value of each potential part.

        Class names omit the module, which may be `__main__` in only one of the programs.
        """
        for cls in (*self._companions, *self.related):
            if cls not in self._covered:
                yield cls.__qualname__, cls
        yield from list(self._hidden)
        for module in list(self._modules):
            for name, value in vars(module).copy().items():
                if not name.startswith("__"):
                    yield f"{module.__name__}:{name}", value

    def _mark_newly_used(self) -> list[Any]:
        """Mark the candidates that have come into use since the last call, and return them."""
        found = []
        for name, value in self.candidates():
            if self._is_reached(name, value) and not self.is_in_use(value):
                self._used[id(value)] = value
                found.append(value)
        return found

    def _is_reached(self, name: str, value: Any) -> bool:
        """Return whether a candidate is reachable from the code read so far."""
        module, _, member = name.partition(":")
        names = {member}
        if isinstance(value, type) and is_user_module(value.__module__):
            attributes = {*dir(value), *layout_of(value).fields}
            names |= attributes - {*dir(object), "__dict__"}
        if isinstance(value, type) and value in self.related:
            return True
        if module == _HIDDEN or module in self._searched:
            return True
        return not names.isdisjoint(self._names)

    def _parts(self, value: Any) -> bytes:
        if type(value) is ModuleType and is_user_module(value.__name__):
            self._modules[value] = None
        elif is_generator(value):
            if reduce_fresh(value):
                self._has_unseeded = True
            else:
                self.seeded.add(self._owner)
            return b""
        return super()._parts(value)

    def of(self, value: Any) -> bytes:
        """Read a value. `StructureReader` alone would treat a C method as just a name."""
        if type(value) is BuiltinFunctionType and is_generator(value.__self__):
            value = value.__self__
        elif (content := _content_of(value)) is not None:
            self._hidden.append((f"{_HIDDEN}:{self._owner}", content))
        elif id(value) not in self._path:
            name = f"{_HIDDEN}:the closures of {self._owner}"
            self._hidden += [(name, function) for function in enclosed_functions(value)]
        return super().of(value)

    def _function(self, function: FunctionType) -> bytes:
        if not is_user_module(function.__module__):
            return b""
        self._functions.append(function)
        names = names_in(function.__code__)
        self._names |= names
        if names & {"getattr", "vars"}:
            used = (function.__globals__.get(name) for name in names)
            self._searched.update(each.__name__ for each in used if type(each) is ModuleType)
        return self._within(function, function.__globals__, partial(super()._function, function))

    def _class(self, cls: type) -> bytes:
        if not is_user_module(cls.__module__):
            return b""
        scope = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        return self._within(cls, scope, partial(super()._class, cls))

    def _within(
        self, owner: type | FunctionType, scope: dict[str, Any], read: Callable[[], bytes]
    ) -> bytes:
        with suppress(Exception):  # evaluating annotations runs the user's code
            for annotation in annotations_of(owner).values():
                self._relate(annotation, scope, set())
        outer = self._owner
        self._owner = owner.__qualname__
        try:
            return read()
        finally:
            self._owner = outer

    def _relate(self, annotation: Any, scope: dict[str, Any], seen: set[str]) -> None:
        """Add the user's classes in an annotation to `related`."""
        if isinstance(annotation, ForwardRef):
            annotation = annotation.__forward_arg__
        inner: list[Any] = []
        if isinstance(annotation, str):
            names = [name for name in _DOTTED_NAME.findall(annotation) if name not in seen]
            seen.update(names)
            inner = [value for name in names for value in _values_named(name, scope)]
        elif isinstance(annotation, list):
            inner = annotation
        elif get_origin(annotation) is not None:
            inner = [get_origin(annotation), *get_args(annotation)]
        elif type(annotation).__name__ == "TypeAliasType":
            inner = [annotation.__value__]
        elif isinstance(annotation, type) and is_user_module(annotation.__module__):
            if annotation not in self.related:
                self.related[annotation] = None
                inner = list(filter(_is_current, type.__subclasses__(annotation)))
        for each in inner:
            self._relate(each, scope, seen)


def _content_of(value: Any) -> Any:
    """Return the content of a value that is fingerprinted only by name or type, else None."""
    if type(value) is CACHED and is_user_module(value.__module__):
        return value.__wrapped__
    if type(value) is MappingProxyType and value:
        return gc.get_referents(value)[0]
    if type(value) is BuiltinFunctionType and not isinstance(value.__self__, ModuleType | type):
        return value.__self__
    return None


def _values_named(dotted: str, scope: dict[str, Any]) -> list[Any]:
    """Resolve a name in an annotation.

    If the name is imported only for type checkers, returns the classes with that name in the same
    package's loaded modules.
    """
    first, *rest = dotted.split(".")
    if first in scope:
        value = scope[first]
        for name in rest:
            value = getattr(value, name, None)
        return [value]
    last = dotted.rpartition(".")[2]
    package = (scope.get("__package__") or "").partition(".")[0]
    if not last[:1].isupper():
        return []
    loaded = list(sys.modules)
    modules = (name for name in loaded if name.startswith(package) and is_user_module(name))
    found = (getattr(sys.modules.get(name), "__dict__", {}).get(last) for name in modules)
    return [value for value in found if isinstance(value, type)]


def _is_current(cls: type) -> bool:
    """Return whether a class's name in its module still refers to that class."""
    return getattr(sys.modules.get(cls.__module__), cls.__qualname__, None) is cls


def code_in(value: Any) -> list[CodeType | tuple[Any, ...]]:
    """Return a function's code, or a class's layout and code, without any variables."""
    if isinstance(value, type):
        bases = [base for base in value.__mro__ if is_user_module(base.__module__)]
        members = [vars(base)[name] for base in bases for name in sorted(vars(base))]
        codes = [
            code
            for function in map(_function_in, members)
            if type(function) is FunctionType
            for code in code_in(function)
        ]
        return [tuple(layout_of(value).without_digests()), *codes]  # as in stored digests
    code = value.__code__
    # Library-generated code can vary between runs.
    if not is_user_module(value.__module__) or "generated" in code.co_filename:
        return []
    return [code]


def _function_in(member: Any) -> Any:
    """Unwrap a property, static method or class method. Returns other members as is."""
    if type(member) is property:
        return member.fget
    return getattr(member, "__func__", member)
