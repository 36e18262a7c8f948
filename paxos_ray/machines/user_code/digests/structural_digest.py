"""Digests of Python values by their structure, and of classes by their code.

These digests are the same in every process. Pickles are not: two equal strings pickle differently
from one shared string, and set order varies between processes. The rules are:

* Shared values are treated like equal values. In a structure with reference cycles, each object is
  instead identified by its first occurrence.
* Dict order matters, since a method can observe it. The order of set members and of an object's
  attributes does not.
* A tensor is identified by its items, since its pickle contains a memory address.
* Other objects are identified by the parts that `pickle` reduces them to.
"""

import copyreg
import struct
import sys
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cached_property
from hashlib import blake2b
from itertools import chain
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any

from paxos_ray.machines.user_code.bytecode import global_names
from paxos_ray.machines.user_code.digests.array_contents import tensor_content
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.released_names import digest_name, keep_names

DIGEST_BYTES = 16
"""The size of a digest, in bytes."""

MAX_INLINE_BYTES = 256

_MEMOIZE_ABOVE_PARTS = 32
"""Objects with more parts than this are memoized, so each is read only once.

Otherwise, a chain in which each object refers to the next twice would take exponential time.
Memoizing smaller objects would not be worth the memory.
"""
CLASS_BYTES = 4 << 10
"""The nominal size of a user class, whose code appears once in a result's pickle."""

_VALUE_BYTES = 8


def structural_digest(value: Any) -> bytes:
    """Return a value's digest. Raises `TypeError` or another error if it cannot be reduced."""
    return _digest(read_with(StructureReader, value)[1])


def read_with[R: StructureReader](kind: type[R], value: Any) -> tuple[R, bytes]:
    """Encode a value with a new reader of this kind and return the reader and the encoding.

    Raises the same errors as `structural_digest`.
    """
    reader = kind(cyclic=False, deep=False)
    try:
        return reader, reader.of(value)
    except _Cycle:
        reader = kind(cyclic=True, deep=False)
        return reader, reader.of(value)


def examine_class(cls: type, reader: StructureReader | None = None) -> tuple[str, list[type]]:
    """Return a class's hex digest and the user classes that it covers, starting with `cls`.

    Stored states refer to these classes only by name, so the default reader must find the same
    classes in every release. Its digest may differ between processes. See `fingerprint`.
    """
    reader = reader or StructureReader()
    return _digest(reader.of(cls)).hex(), reader.classes


def differences(old: type, new: type) -> str:
    """Describe how two classes' attributes differ, as in `add changed, price is new`."""
    if old.__qualname__ != new.__qualname__:
        return f"its class is {old.__qualname__}, not {new.__qualname__}"
    before, after = _attributes(old), _attributes(new)
    changes = [
        f"{name} is {'new' if name not in before else 'gone'}"
        if (name in before) != (name in after)
        else f"{name} changed"
        for name in sorted(before | after)
        if before.get(name) != after.get(name)
    ]
    return ", ".join(changes) or f"something that the methods of {new.__qualname__} use changed"


def _attributes(cls: type) -> dict[str, bytes]:
    """Return a digest for each attribute of a class and its user-defined bases.

    A function's digest does not cover the code that it calls.
    """
    digests: dict[str, bytes] = {}
    for base in reversed(cls.__mro__):
        if is_user_module(base.__module__):
            for name, value in vars(base).copy().items():
                if name not in _IGNORED_ATTRIBUTES:
                    part = value.__code__ if type(value) is FunctionType else value
                    digests[name] = _digest(StructureReader().of(part))
    return digests


_CONTAINERS = frozenset((list, tuple, dict, set, frozenset))
_COMMON = (type, FunctionType, Enum)  # few but widely referenced, so worth memoizing


class _Cycle(Exception):
    pass


class StructureReader:
    """Encodes numbers and strings directly, and everything else as a digest of its parts.

    The defaults are for reading code: `deep` covers user classes, and not only their names.
    """

    def __init__(self, *, cyclic: bool = True, deep: bool = True) -> None:
        self.classes: list[type] = []
        self._cyclic = cyclic
        self._deep = deep
        self._known: dict[int, tuple[bytes, Any]] = {}  # keeps values alive, since IDs are reused
        self._path: dict[int, Any] = {}  # the values being read; if cyclic, all that were read
        self._numbers: dict[int, int] = {}
        self._parts_read = 0  # objects and elements so far

    def of(self, value: Any) -> bytes:
        """Return the encoding of any value."""
        atom = ATOM_ENCODERS.get(type(value))
        if atom is not None:
            return atom(value)
        key = id(value)
        known = self._known.get(key)
        if known is not None and known[0]:
            return known[0]
        if type(value) in (tuple, frozenset) and self._cyclic:
            encoded = self._parts(value)
            # The first pass numbers all of its parts, so the encoding is stable from the second
            # pass onward.
            self._known[key] = (b"" if known is None else encoded, value)
            return encoded
        if key in self._path:
            if not self._cyclic:
                raise _Cycle
            return b"^%d;" % self._numbers[key]
        before = self._parts_read
        self._parts_read = before + 1
        self._path[key] = value
        self._numbers[key] = len(self._numbers)
        encoded = self._parts(value)
        if not self._cyclic:
            del self._path[key], self._numbers[key]
            if self._parts_read - before > _MEMOIZE_ABOVE_PARTS:
                self._known[key] = (encoded, value)
        return encoded

    def _parts(self, value: Any) -> bytes:
        kind = type(value)
        of = self.of
        if kind in _CONTAINERS:
            self._parts_read += len(value)
        elif isinstance(value, _COMMON):
            self._parts_read += _MEMOIZE_ABOVE_PARTS
        if kind is list or kind is tuple:
            return _hashed(b"l" if kind is list else b"t", map(of, value))
        if kind is dict:
            if self._deep:  # other threads may change the values that code refers to
                value = value.copy()
            return _hashed(b"d", chain(map(of, value), (b"=",), map(of, value.values())))
        if kind is set or kind is frozenset:
            return _hashed(b"e" if kind is set else b"z", sorted(map(of, self._members(value))))
        if isinstance(value, type):
            return self._class(value)
        if kind is FunctionType:
            return self._function(value)
        named = _NAMED.get(kind)
        if named is not None:
            return b"n" + _text(named(value))
        if kind is CodeType:
            return self._code(value)
        if self._deep:
            return self._lenient(value)
        return self._object(value)

    def _members(self, members: Iterable[Any]) -> Iterable[Any]:
        """Return a set's members in the order in which to read them."""
        return list(members) if self._deep else members

    def _namespace(self, cls: type) -> Mapping[str, Any]:
        """Return the class attributes to read."""
        return vars(cls)

    def _function_name(self, function: FunctionType) -> str:
        """Return the name that identifies an installed function."""
        return digest_name(function)

    def _tensor(self, value: Any) -> bytes | None:
        """Encode a tensor, or return None if the value should be reduced instead."""
        if (content := tensor_content(value)) is None:
            return None
        return _hashed(b"T", (self.of(type(value)), self.of(content), self._state(vars(value))))

    def _object(self, value: Any) -> bytes:
        if "torch" in sys.modules and (encoded := self._tensor(value)):
            return encoded
        kind = type(value)
        reduce = copyreg.dispatch_table.get(kind)
        reduced = value.__reduce_ex__(4) if reduce is None else reduce(value)
        if isinstance(reduced, str):
            return b"g" + _text(f"{kind.__qualname__} {reduced}")
        padded: tuple[Any, ...] = (*reduced, None, None, None)
        make, arguments, state, items, pairs = padded[:5]
        parts = [self.of(make), *map(self.of, arguments), b"|", self._state(state), b"|"]
        if items is not None:
            parts.extend(map(self.of, items))
        parts.append(b"|")
        if pairs is not None:
            parts.extend(self.of(each) for pair in pairs for each in pair)
        if self._cyclic:
            # Keep the reduction alive so that the IDs of its parts are not reused.
            self._path[id(reduced)] = reduced
            self._numbers.setdefault(id(reduced), -1)
        return _hashed(b"o", parts)

    def _state(self, state: Any) -> bytes:
        """Encode an object's state, ignoring the order of its attributes."""
        if type(state) is tuple and len(state) == 2 and type(state[1]) is dict:
            return self._state(state[0]) + b"&" + self._state(state[1])
        if type(state) is dict:
            named = state.copy() if self._deep else state
            if all(type(name) is str for name in named):
                return _hashed(b"a", (_text(n) + self.of(named[n]) for n in sorted(named)))
        return self.of(state)

    def _lenient(self, value: Any) -> bytes:
        """Encode a class attribute, using its type and `__dict__` if it cannot be reduced."""
        if isinstance(value, property):
            return _hashed(b"p", map(self.of, (value.fget, value.fset, value.fdel)))
        if isinstance(value, cached_property) and "__module__" in vars(value):
            # Its default reduction contains the module's name.
            return _hashed(b"p", (self.of(value.func),))
        if isinstance(value, staticmethod | classmethod):
            return _hashed(type(value).__name__.encode(), (self.of(value.__func__),))
        try:
            return self._object(value)
        except Exception:  # noqa: BLE001 - a user's class may raise anything
            state = getattr(value, "__dict__", None)
            names = sorted(state) if type(state) is dict else []
            return _hashed(
                b"?" + _text(type(value).__qualname__),
                (_text(name) + self.of(state[name]) for name in names if state is not None),
            )

    def _class(self, cls: type) -> bytes:
        name = cls.__qualname__
        if not is_user_module(cls.__module__):
            return b"c" + _text(digest_name(cls))
        if not self._deep:
            return b"c" + _text(name)
        self.classes.append(cls)
        attributes = self._namespace(cls)
        parts = [_text(name), self.of(type(cls)), *map(self.of, cls.__bases__)]
        for attribute in sorted(attributes):
            if attribute not in _IGNORED_ATTRIBUTES and attribute in attributes:  # unless deleted
                parts += (_text(attribute), self.of(attributes[attribute]))
        return _hashed(b"C", parts)

    def _function(self, function: FunctionType) -> bytes:
        if not is_user_module(function.__module__):
            return b"f" + _text(self._function_name(function))
        namespace = function.__globals__
        names = [name for name in global_names(function.__code__) if name in namespace]
        parts = [
            self.of(function.__code__),
            self.of(function.__defaults__),
            self._state(function.__kwdefaults__),
            self._state(dict(vars(function))),
            *(self.of(cell_content(cell)) for cell in function.__closure__ or ()),
            *(_text(name) + self.of(namespace[name]) for name in names),
        ]
        return _hashed(b"F", parts)

    def _code(self, code: CodeType) -> bytes:
        fields = (
            code.co_name, code.co_code, code.co_names, code.co_varnames, code.co_freevars,
            code.co_cellvars, code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount,
            code.co_flags, code.co_exceptiontable, code.co_consts,
        )  # fmt: skip
        return _hashed(b"k", map(self.of, fields))


_IGNORED_ATTRIBUTES = frozenset(
    (
        *("__annotate_func__", "__annotations__", "__annotations_cache__"),
        *("__dict__", "__doc__", "__firstlineno__", "__module__"),
        *("__slotnames__", "__static_attributes__", "__weakref__", "_abc_impl"),
        *("__dataclass_fields__", "__dataclass_params__"),
    )
)
"""Class attributes that are irrelevant, derived from the code or created on use."""


class _Empty:  # its name is part of fingerprints
    pass


ABSENT: Any = _Empty
"""The sentinel for an unbound variable."""


def cell_content(cell: Any) -> Any:
    """Return the value of a closure variable, or `ABSENT`."""
    try:
        return cell.cell_contents
    except ValueError:
        return ABSENT


def _named(value: Any) -> str:
    owner = getattr(value, "__objclass__", None) or getattr(value, "__self__", None)
    owner_name = getattr(owner, "__qualname__", None) or getattr(owner, "__name__", None)
    return f"{owner_name or getattr(value, '__module__', None)}.{value.__name__}"


_NAMED: dict[type, Callable[[Any], str]] = {
    ModuleType: lambda module: str(module.__name__),
    MemberDescriptorType: _named,
    GetSetDescriptorType: _named,
    MethodDescriptorType: _named,
    WrapperDescriptorType: _named,
}


def _text(text: str) -> bytes:
    return _framed(b"s", text.encode("utf-8", "surrogatepass"))


def _framed(tag: bytes, content: bytes) -> bytes:
    if len(content) > MAX_INLINE_BYTES:
        return b"%c#" % tag + _digest(content)
    return b"%c%d:%b" % (tag, len(content), content)


def _hashed(tag: bytes, parts: Iterable[bytes]) -> bytes:
    hasher = blake2b(tag + b"(", digest_size=DIGEST_BYTES)
    for part in parts:
        hasher.update(part)
    return b"#" + hasher.digest()


def _digest(content: bytes) -> bytes:
    return blake2b(content, digest_size=DIGEST_BYTES).digest()


ATOM_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    type(None): lambda _: b"N",
    bool: lambda value: b"T" if value else b"U",
    int: lambda value: _framed(b"i", b"%x" % value),
    float: lambda value: b"r" + struct.pack(">d", value),
    complex: lambda value: b"x" + struct.pack(">dd", value.real, value.imag),
    str: _text,
    bytes: lambda value: _framed(b"b", value),
    bytearray: lambda value: _framed(b"y", bytes(value)),
    type(...): lambda _: b"E",
    type(NotImplemented): lambda _: b"I",
    BuiltinFunctionType: lambda value: b"n" + _text(_named(value)),
}


def result_size(value: Any) -> int:
    """Estimate the size of a value's pickle, in bytes.

    Shared parts count each time they occur, because sharing can differ between citizens. Raises the
    same errors as `structural_digest`.
    """
    reader, _ = read_with(_SizeReader, value)
    return reader.size + CLASS_BYTES * len(reader.class_names)


class _SizeReader(StructureReader):
    def __init__(self, *, cyclic: bool, deep: bool) -> None:
        super().__init__(cyclic=cyclic, deep=deep)
        self.size = 0
        self.class_names: set[str] = set()
        self._sizes: dict[bytes, int] = {}  # keyed by encoding, for values that are not read again

    def of(self, value: Any) -> bytes:
        """See `StructureReader.of`. Adds the value's size to `size`."""
        before, kind = self.size, type(value)
        encoded = super().of(value)
        if kind is str:
            self.size += _VALUE_BYTES + len(value.encode("utf-8", "surrogatepass"))
        elif kind is bytes or kind is bytearray:
            self.size += _VALUE_BYTES + len(value)
        elif kind is int:
            self.size += _VALUE_BYTES + value.bit_length() // 8
        else:
            self.size = before + self._sizes.setdefault(encoded, _VALUE_BYTES + self.size - before)
        return encoded

    def _tensor(self, value: Any) -> None:
        """Use the reduction: a tensor's pickle holds its entire storage, even for a small view."""

    def _class(self, cls: type) -> bytes:
        if is_user_module(cls.__module__):
            self.class_names.add(cls.__name__)
        return super()._class(cls)


keep_names(__name__)
