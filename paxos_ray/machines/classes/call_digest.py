"""Call digests, which identify a call by its method and arguments.

Equal arguments produce the same digest in every process, however they are passed. Islands store
these digests with idempotency keys, so every release must compute the same ones.

A stored digest consists of one or more *forms* of 16 bytes, and two calls are the same if they
share a form. See `is_same_call`. Most calls have one. The others are:

* A call with a pyarrow, polars or pandas table. Releases up to 0.12 hashed its pickle, which can
  differ for equal values, so the second form hashes its content.
* A call with a function, or with a value that has a `portable_reduction`, such as a path. Releases
  up to 0.18 hashed whatever their Python made of it. See `CallForms`.
* A durable actor's call with large arguments. See `large_call_digest`.
"""

import builtins
import copyreg
import struct
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import timezone
from functools import cache, lru_cache, partial, reduce
from hashlib import blake2b, sha256
from inspect import Parameter
from itertools import repeat
from operator import add, getitem, or_
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, UnionType
from typing import Any, Final, Generic, Literal, NamedTuple
from urllib import parse
from uuid import UUID
from weakref import proxy
from zoneinfo import ZoneInfo

from paxos_ray.machines.classes.decorators import methods_of
from paxos_ray.machines.classes.running_method import in_replicated_method
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.user_code.digests.array_contents import (
    frame_content,
    is_frame,
    is_table,
    table_content,
    tensor_content,
)
from paxos_ray.machines.user_code.digests.columns import (
    CONTAINERS,
    MIN_ITEMS,
    Column,
    ColumnEncoder,
    Encodings,
    utf8,
)
from paxos_ray.machines.user_code.digests.structural_digest import (
    DIGEST_BYTES,
    MAX_INLINE_BYTES,
    StructureReader,
    read_with,
)
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.stored_code import text_of
from paxos_ray.machines.values.scalar_types import ATOMS

Parameters = tuple[list[str], dict[str, Any]]
"""A method's positional parameter names and its defaults by name, as plain values."""

MAPPINGS: Final = dict, getattr(builtins, "frozendict", dict)
"""The built-in mappings, whose order does not count. Python 3.15 adds the second."""

_QUICK_BYTES: Final = 64 << 10  # the size from which `quick_digest` hashes a buffer differently

type Reduction = tuple[Any, ...]

VARYING: Final[tuple[Any, ...]] = (
    *(PurePath, ZoneInfo, timezone, UUID, partial, AttributeError, Generic),
)
"""The base classes of all values that may have a `portable_reduction`."""

URLS: Final = frozenset(
    (parse.ParseResult, parse.ParseResultBytes, parse.SplitResult, parse.SplitResultBytes)
)
"""Named tuples that have a hidden state from Python 3.15 on."""

_NEW: Final = copyreg.__newobj__  # type: ignore[attr-defined]


class CallForms(NamedTuple):
    """The digests of a call with an argument that Pythons do not agree on."""

    portable: bytes
    """The digest that every Python computes, however the arguments were built."""
    earlier: tuple[bytes, ...]
    """What releases up to 0.18 computed on Python 3.11 and on 3.12, for each spelling of a union.

    On later versions, they computed the same as `call_digest`. No form reproduces the bytecode of
    another Python.
    """
    has_code: bool
    """Whether the arguments include a user's function."""


def describe_parameters(parameters: Iterable[Parameter]) -> Parameters:
    """Describe a method's parameters for `call_digest`.

    Positional-only parameters are named by their index. Defaults are omitted unless they are
    numbers, strings, bytes or None.
    """
    positional, defaults = [], {}
    for index, parameter in enumerate(parameters):
        name = _unnamed(index) if parameter.kind is Parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD):
            positional.append(name)
        if type(parameter.default) in ATOMS:
            defaults[name] = parameter.default
    return positional, defaults


def signatures_of(cls: type) -> dict[str, Parameters]:
    """Return the parameters of each public method of a user class, excluding `self`."""
    return {
        name: describe_parameters(list(signature_of(getattr(cls, name)).parameters.values())[1:])
        for name in methods_of(cls)
    }


def call_digest(
    method: str,
    parameters: Parameters,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    level: int = FIRST,
    is_repeat: bool = False,
) -> bytes:
    """Return the digest of a method name and arguments at the given feature level.

    An argument that equals its default counts as omitted. Exceptions from pickling the arguments
    propagate. `is_repeat` means that a step may have made the call before the island changed its
    Python. Below `Feature.PORTABLE_DIGESTS`, that adds an earlier form if there is room for it.
    """
    call = method, _named(parameters, args, kwargs)
    reader, encoded = read_with(_UnorderedReader, call)
    digest = blake2b(encoded, digest_size=DIGEST_BYTES).digest()
    if not (reader.has_tables or reader.varies):
        return digest
    forms = [digest]
    if reader.has_tables and level >= Feature.TABLE_DIGESTS:
        forms.append(_digest_with(_ContentReader, call))
    is_portable = level >= Feature.PORTABLE_DIGESTS
    if reader.varies and (is_portable or is_repeat):
        portable, earlier, _ = _forms_of(call, reader)
        others = (portable, *earlier) if is_portable else earlier
        forms += [form for form in dict.fromkeys(others) if form not in forms]
    return b"".join(forms if is_portable else forms[:2])


def large_call_digest(
    method: str,
    parameters: Parameters,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    level: int,
    is_repeat: bool,
    *,
    has_all_forms: bool,
) -> bytes:
    """Return a call's `quick_digest`, after the forms of `call_digest` if `has_all_forms` is set.

    Use it only for calls that no release before `Feature.LARGE_CALLS` accepted.
    """
    others = b""
    if has_all_forms:
        others = call_digest(method, parameters, args, kwargs, level, is_repeat)
    return others + quick_digest(method, parameters, args, kwargs)


def quick_digest(
    method: str, parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bytes:
    """Return a digest like the portable form, but hash tensors and large buffers in place.

    It uses SHA-256 for them, for which most processors have instructions.
    """
    return _digest_with(_QuickReader, (method, _named(parameters, args, kwargs)))


def step_digests(
    handle: str, args: Sequence[Any], kwargs: Mapping[str, Any], by_content: bool
) -> tuple[bytes, CallForms | None]:
    """Return the digest that releases up to 0.18 give a step's call, and any other forms."""
    call = handle, _named(([], {}), args, kwargs)
    reader, encoded = read_with(_ContentReader if by_content else _UnorderedReader, call)
    digest = blake2b(encoded, digest_size=DIGEST_BYTES).digest()
    return digest, _forms_of(call, reader) if reader.varies else None


def content_digest(
    method: str, parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bytes:
    """Return a call's digest in a single form, hashing tables and data frames by content."""
    return _digest_with(_ContentReader, (method, _named(parameters, args, kwargs)))


def equality_digest(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Return a digest that is the same for equal arguments. Never store it.

    Unlike the portable form, it ignores which of a pydantic model's fields were given.
    """
    return _digest_with(_EqualityReader, _named(([], {}), args, kwargs))


def _forms_of(call: object, reader: _UnorderedReader) -> CallForms:
    kinds: list[type[StructureReader]] = [_Python311Reader, _Python312Reader]
    if reader.has_union:
        kinds += _Python311UnionReader, _Python312UnionReader
    earlier = tuple(_digest_with(kind, call) for kind in kinds)
    return CallForms(_digest_with(_PortableReader, call), earlier, reader.has_code)


def _digest_with(kind: type[StructureReader], call: object) -> bytes:
    return blake2b(read_with(kind, call)[1], digest_size=DIGEST_BYTES).digest()


def _named(
    parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> list[tuple[str, Any]]:
    positional, defaults = parameters
    names = [*positional, *map(_unnamed, range(len(positional), len(args)))]
    named = [
        (name, value)
        for name, value in (*zip(names, args, strict=False), *kwargs.items())
        if not (
            name in defaults and type(value) is type(defaults[name]) and value == defaults[name]
        )
    ]
    named.sort(key=lambda pair: pair[0])
    return named


def _unnamed(index: int) -> str:
    return f"#{index}"


class _UnorderedReader(StructureReader):
    """Ignores the order of dicts and set subclasses, and where classes are defined.

    One program's `__main__` may be an imported module in another.
    """

    has_tables = False
    has_code = False
    has_union = False
    varies = False
    """Whether the value has other `CallForms`."""
    _columns: _Columns | None = None

    def _object(self, value: Any) -> bytes:
        self.has_tables = self.has_tables or is_table(value) or is_frame(value)
        if type(value) in URLS:
            value = Reduced(_NEW, (type(value), *value))  # as up to Python 3.14
        elif type(value) is UnionType:
            self.varies = self.has_union = True
        elif value is Literal:
            self.varies = True
        elif issubclass(type(value), VARYING) and not self.varies:
            self.varies = portable_reduction(value) is not None
        return super()._object(value)

    def _code(self, code: CodeType) -> bytes:
        self.varies = self.has_code = True
        return super()._code(code)

    def _parts(self, value: Any) -> bytes:
        kind: Any = type(value)
        if kind in CONTAINERS and len(value) >= MIN_ITEMS and not self._cyclic:
            self._columns = self._columns or _Columns(self)
            if by_columns := self._columns.encode(value):
                self._parts_read += len(value)
                return by_columns
        if kind in MAPPINGS or (isinstance(value, dict) and kind.__eq__ is dict.__eq__):
            # Read the keys first, because the objects in a cycle are numbered in the order they are
            # read.
            pairs = sorted(((self.of(k), v) for k, v in value.items()), key=lambda pair: pair[0])
            parts = [key + self.of(item) for key, item in pairs]
        elif isinstance(value, set | frozenset):
            parts = sorted(map(self.of, value))
        else:
            return super()._parts(value)
        attributes = self._state(getattr(value, "__dict__", None))
        return super()._parts([kind, attributes, *parts])

    def _class(self, cls: type) -> bytes:
        return b"c" + self.of(cls.__name__)


class _Columns(ColumnEncoder):
    """Computes an `_UnorderedReader`'s encoding of large plain data that has no cycles."""

    def __init__(self, reader: _UnorderedReader) -> None:
        super().__init__()
        self._reader = proxy(reader)  # a cycle would keep the arguments alive

    def _others(self, values: Column) -> Encodings:
        kind = type(values[0])
        if kind is str:
            return _framed(b"s", utf8(values))
        if kind is int:
            return _framed(b"i", [b"%x" % value for value in values])
        if kind is float:
            return map(struct.Struct(">cd").pack, repeat(b"r"), values)
        return map(self._reader.of, values)

    def _sequences(self, kind: type, contents: Encodings) -> Encodings:
        return _hashed(b"l(" if kind is list else b"t(", contents)

    def _pairs(self, keys: Encodings, values: Encodings) -> Encodings:
        return _framed(b"b", map(add, keys, values))

    def _dicts(self, rows: Iterable[Encodings], sizes: list[int]) -> Encodings:
        of = self._reader.of
        return _hashed(b"l(" + of(dict) + of(of(None)), map(b"".join, rows))

    def _table(self, keys: list[bytes], columns: list[Encodings], sizes: list[int]) -> Encodings:
        pieces: list[Encodings] = []  # joining a row once is faster than building its pairs
        for key, column in zip(keys, map(list, columns), strict=True):
            heads, lengths = _heads(b"b")[len(key) :], list(map(len, column))
            if max(lengths) < len(heads):
                pieces += map(heads.__getitem__, lengths), repeat(key), column
            else:
                pieces.append(self._pairs(repeat(key), column))
        return self._dicts(zip(*pieces, strict=False), sizes)


def _framed(tag: bytes, contents: Encodings) -> Encodings:
    heads = _heads(tag)
    for content in contents:
        if (size := len(content)) <= MAX_INLINE_BYTES:
            yield heads[size] + content
        else:
            yield tag + b"#" + blake2b(content, digest_size=DIGEST_BYTES).digest()


@cache
def _heads(tag: bytes) -> list[bytes]:
    return [b"%b%d:" % (tag, size) for size in range(MAX_INLINE_BYTES + 1)]


def _hashed(head: bytes, contents: Encodings) -> Encodings:
    copy = blake2b(head, digest_size=DIGEST_BYTES).copy  # faster than creating a hasher
    for content in contents:
        hasher = copy()
        hasher.update(content)
        yield b"#" + hasher.digest()


class _ContentReader(_UnorderedReader):
    def _object(self, value: Any) -> bytes:
        if is_frame(value):
            return b"A" + self.of(type(value)) + self.of(frame_content(value))
        if not is_table(value):
            return super()._object(value)
        return b"A" + self.of(type(value)) + self.of(table_content(value))


class _Python312Reader(_ContentReader):
    _portable_types: tuple[type, ...] = (PurePath,)
    _reads_old_types = True

    def _reduce_union(self, members: tuple[Any, ...]) -> Reduction:
        """Return the reduction that `int | None` had up to Python 3.13."""
        return reduce, (or_, members)

    def _object(self, value: Any) -> bytes:
        if self._reads_old_types and type(value) is UnionType:
            value = Reduced(*self._reduce_union(value.__args__))
        elif self._reads_old_types and value is Literal:
            value = _special_form("_LiteralSpecialForm", "Literal")
        if issubclass(type(value), self._portable_types) and (parts := portable_reduction(value)):
            value = Reduced(*parts)
        return super()._object(value)


class _Python311Reader(_Python312Reader):
    _portable_types: tuple[type, ...] = PurePath, AttributeError

    def _parts(self, value: Any) -> bytes:
        is_builtin = isinstance(value, BuiltinFunctionType)  # since 3.12, it has a subclass
        if is_builtin and isinstance(owner := value.__self__, type) and issubclass(owner, ZoneInfo):
            return b"n" + self.of(f"{owner.__qualname__}.{value.__name__}")
        return super()._parts(value)


class _Python312UnionReader(_Python312Reader):
    def _reduce_union(self, members: tuple[Any, ...]) -> Reduction:
        """Return the reduction that `Optional[int]` had up to Python 3.13."""
        return getitem, (_special_form("_SpecialForm", "Union"), members)


class _Python311UnionReader(_Python312UnionReader, _Python311Reader):
    pass


def _special_form(kind: str, name: str) -> object:
    """Return a stand-in for a member of an earlier Python's `typing`."""
    return type(kind, (), {"__reduce_ex__": lambda *_: name})()


class _PortableReader(_Python311Reader):
    _portable_types = VARYING
    _reads_old_types = False

    def _code(self, code: CodeType) -> bytes:
        # Citizens must agree, and they may not all have a function's file.
        text = "" if in_replicated_method() else _text_of(code)
        return b"k" + self.of(text) if text else super()._code(code)


_text_of = lru_cache(maxsize=1024)(text_of)


class _QuickReader(_PortableReader):
    def of(self, value: Any) -> bytes:
        if type(value) in (bytes, bytearray) and len(value) >= _QUICK_BYTES:
            return b"B" + self.of(type(value)) + _hash_in_place(value)
        return super().of(value)

    def _object(self, value: Any) -> bytes:
        is_array = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
        if is_array and value.nbytes >= _QUICK_BYTES and not value.dtype.hasobject:
            items = _hash_in_place(value.ravel().view("u1"))
            return b"M" + self.of((value.dtype, value.shape, items))
        return super()._object(value)

    def _tensor(self, value: Any) -> bytes | None:
        if (content := tensor_content(value, _hash_in_place)) is None:
            return None
        return b"T" + self.of((type(value), content)) + self._state(vars(value))


def _hash_in_place(buffer: Any) -> bytes:
    return sha256(buffer).digest()


class _EqualityReader(_PortableReader):
    def _state(self, state: Any) -> bytes:
        if type(state) is dict and "__pydantic_fields_set__" in state:
            state = {**state, "__pydantic_fields_set__": None}
        return super()._state(state)


def portable_reduction(value: Any) -> Reduction | None:
    """Return the reduction that equal values share, or None if the value's own is portable.

    The reductions of some standard types depend on the Python version or on the value's origin.
    Each result is the one that Python 3.11 gives the plainest value, and none may ever change.
    """
    kind: Any = type(value)
    if kind.__reduce_ex__ is not object.__reduce_ex__ or kind in copyreg.dispatch_table:
        return None
    match value:
        case PurePath() if kind.__reduce__ is PurePath.__reduce__:
            return kind, value.parts  # since 3.13, a path keeps the pieces that it was built from
        case ZoneInfo() if kind.__reduce__ is ZoneInfo.__reduce__:
            return value.__reduce__()[0], (value.key, 1)  # as if it came from the cache
        case timezone() if len(arguments := _own_reduction(value)[1]) > 1:
            offset, name = arguments
            return (kind, (offset,)) if name == timezone(offset).tzname(None) else None
        case UUID() if kind is UUID and value.is_safe.value is not None:
            return _NEW, (kind,), {"int": value.int}
        case partial() if kind is partial:  # its `__dict__` is None until something reads it
            make, arguments, (*call, attributes) = _own_reduction(value)
            return (make, arguments, (*call, None)) if attributes == {} else None
        case AttributeError() if kind.__reduce__ is AttributeError.__reduce__:
            return kind, value.args, vars(value) or None
        case _ if "__orig_class__" in getattr(value, "__dict__", ()):  # built as `Box[int](1)`
            make, arguments, state, *rest = _own_reduction(value)
            if type(state) is dict:
                named = {name: each for name, each in state.items() if name != "__orig_class__"}
                return make, arguments, named or None, *rest
    return None


def _own_reduction(value: Any) -> Any:
    return value.__reduce_ex__(4)
