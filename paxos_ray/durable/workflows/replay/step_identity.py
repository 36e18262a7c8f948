"""How a replay recognizes a step (rule "step identity").

Journals store these names and digests, so every release must compute the same ones.

A lambda has no name of its own, so its *symbols* identify it: its names and constants. Bytecode
differs between Python versions, and so does the way in which compilers group constants.
"""

import dataclasses
import dis
import struct
from binascii import crc_hqx
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b, sha256
from http import HTTPStatus
from inspect import CO_COROUTINE, iscoroutinefunction
from itertools import chain, repeat
from math import isnan
from operator import add, attrgetter
from pathlib import PurePath
from types import CodeType, FunctionType, GeneratorType, MethodType
from typing import Any, Final
from uuid import UUID
from weakref import proxy

from paxos_ray.durable.code.code_reader import remote_name
from paxos_ray.durable.workflows.journal import Entry, Version
from paxos_ray.durable.workflows.replay.contents import (
    Field,
    array_content,
    fields_of,
    have_same_fields,
    is_hashed_by_value,
)
from paxos_ray.durable.workflows.run import Run, RunFollower
from paxos_ray.durable.workflows.steps import Target
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.method_object import MethodObject
from paxos_ray.handles.methods import Method
from paxos_ray.handles.sending import Call
from paxos_ray.machines.classes.call_digest import MAPPINGS
from paxos_ray.machines.user_code.bytecode import nested_code
from paxos_ray.machines.user_code.digests.columns import (
    CONTAINERS,
    MIN_ITEMS,
    Column,
    ColumnEncoder,
    Encodings,
    NotPlain,
    utf8,
)
from paxos_ray.machines.user_code.digests.structural_digest import cell_content
from paxos_ray.machines.values.checks import native

_LOADS: Final = frozenset(("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"))
_PLAIN: Final = str, int, float
ATOMS: Final = frozenset((*_PLAIN, bytes, bytearray, bool, type(None)))
"""The types whose values have no parts."""

_UNORDERED: Final = (*MAPPINGS, set, frozenset)
_MAX_CHECKSUMS: Final = 32
_MAX_INLINE_BYTES: Final = 1024  # since version 5, only an object with a longer encoding is hashed
_CACHED: Final = 1024  # the size of each cache
_COLLECTIONS: Final = (list, tuple, set, frozenset)
_BY_TEXT: Final = (date, time, timedelta, Decimal, UUID, PurePath, range, complex)
_FLOAT: Final = struct.Struct(">cd")  # since version 5, because `repr` is slow
_string_head: Final = lru_cache(maxsize=4 * _CACHED)(b"s%d:".__mod__)

imitated_python: ContextVar[int] = ContextVar("paxos_ray imitated Python", default=14)
"""The minor version of the Python whose digests are being computed."""

FORMER_STATUS_NAMES: Final = {
    413: "REQUEST_ENTITY_TOO_LARGE",
    414: "REQUEST_URI_TOO_LONG",
    416: "REQUESTED_RANGE_NOT_SATISFIABLE",
    422: "UNPROCESSABLE_ENTITY",
}
"""The names that members of `HTTPStatus` had before Python 3.13."""


class Seen(dict[int, tuple[bytes, Any]]):
    """Maps the ID of each object that a digest visited to its encoding and the object."""

    by_type: list[Any] | tuple[()] = ()
    """The objects whose content the digest ignored."""
    varies = False
    """Whether an earlier Python may have computed another digest. See `RecordedDigests`."""
    columns: _Columns | None = None


def target_of(function: Callable[..., Any]) -> Target:
    """Return the target of a step that calls `function`."""
    if _counts_by_name(function) and not remote_name(function):
        return _target_named(function.__name__, function.__code__.co_flags & CO_COROUTINE)
    while type(function) is partial:
        function = function.func
    owner = getattr(function, "__self__", function)
    if isinstance(owner, Method):
        callee = owner._callee()  # noqa: SLF001 - not for users
        blocks = getattr(function, "__name__", "") == "start"
        return Target(
            callee.name, is_remote=True, is_repeatable=True, blocks=blocks, actor=callee.actor
        )
    if name := remote_name(function):
        return Target(name, is_remote=True)
    is_run = type(owner) in (Run, RunFollower)
    name = str(getattr(function, "__name__", type(function).__name__))
    is_wait = is_run and name in ("result", "result_async", "ask", "ask_async")
    blocks = not (is_wait or iscoroutinefunction(function))
    return Target(name, is_remote=is_run, is_repeatable=is_wait, blocks=blocks)


def _counts_by_name(function: Any) -> bool:
    """Return whether `function` is a plain function that captures no arguments.

    Only the name of such a function matters, so the caches are keyed by name. They keep no function
    alive and cannot become stale.
    """
    return (
        type(function) is FunctionType
        and type(function.__name__) is str
        and "<" not in function.__qualname__
        and not function.__dict__
    )


@lru_cache(maxsize=_CACHED)
def _target_named(name: str, is_async: int) -> Target:
    return Target(name, blocks=not is_async)


@lru_cache(maxsize=_CACHED)
def _encode_function(name: str, version: int) -> bytes:
    return _encode([name], Seen(), version)


def digest_of_call(call: Call, version: int, seen: Seen) -> str:
    """Return a step call's digest. Matches `digest_of`, but is faster for typical calls."""
    function, args, kwargs = call
    if not _counts_by_name(function):
        return digest_of(call, version, seen)
    name = _encode_function(function.__name__, version)
    seen[id(function)] = name, function
    arguments = _joined(b"".join([_encode(each, seen, version) for each in args]), version)
    keywords = _encode(kwargs, seen, version) if kwargs else _joined(b"", version)
    return blake2b(_joined(name + arguments + keywords, version), digest_size=8).hexdigest()


def digest_of(value: Any, version: int = Version.FIRST, seen: Seen | None = None) -> str:
    """Return a value's digest for the given journal version.

    Plain values contribute their content. Other objects contribute only their type.
    """
    encoded = _encode(value, Seen() if seen is None else seen, version)
    return blake2b(encoded, digest_size=8).hexdigest()


def digests_of_atoms(values: Column) -> list[str]:
    """Return `digest_of` each value. They must be `ATOMS` or sequences of them."""
    encodings = _Columns(Seen(), Version.FIRST).column(values)
    return [blake2b(encoded, digest_size=8).hexdigest() for encoded in encodings]


def arguments_of(call: Call) -> list[Any]:
    """Return the function, positional arguments, and keyword arguments sorted by name."""
    function, args, kwargs = call
    return [function, *args, *map(kwargs.get, sorted(kwargs))]


def checksums_of(call: Call, version: int, seen: Seen) -> bytes:
    """Return a two-byte checksum per `arguments_of` item, so errors can name an argument."""
    checksums = b""
    for argument in arguments_of(call)[:_MAX_CHECKSUMS]:
        checksums += crc_hqx(_encode(argument, seen, version), 0).to_bytes(2)
    return checksums


def objects_in(value: Any, version: int) -> list[Any]:
    """Return the objects that a value's digest visits. Plain data and records may be missing."""
    seen = Seen()
    _encode(value, seen, version)
    return [each for _, each in seen.values()]


def is_default(field: Field, seen: Seen, version: int = Version.NAMED_FIELDS) -> bool:
    """Return whether a field has its default value.

    Factories are not called because they may have side effects.
    """
    kind = type(field.value)
    if kind is field.factory:
        if (fields := fields_of(field.value)) is not None:
            return all(is_default(each, seen, version) for each in fields)
        return kind in (tuple, list, dict, set, frozenset) and not field.value
    if kind.__name__ != type(field.default).__name__:
        return False
    return _encode(field.value, seen, version) == _encode(field.default, Seen(), version)


def _encode(value: Any, seen: Seen, version: int) -> bytes:
    kind = type(value)
    if kind is str:
        return b"s%d:%b" % (len(value), value.encode("utf-8", "surrogatepass"))
    if kind is int:
        return b"i%x;" % value
    if kind is bytes or kind is bytearray:
        return b"b%d:%b" % (len(value), value)
    if kind is float and version >= Version.PORTABLE_DIGESTS and not isnan(value):
        return _FLOAT.pack(b"f", value)  # a NaN's bits vary between processors
    if value is None or kind is bool or kind is float:
        return b"r%a;" % value
    if id(value) not in seen:  # `seen` holds the value so that its ID is not reused
        seen[id(value)] = b"^", value  # placeholder for circular references
        if kind in CONTAINERS and len(value) >= MIN_ITEMS and version >= Version.NAMED_FIELDS:
            seen.columns = seen.columns or _Columns(seen, version)
            if by_columns := seen.columns.encode(value):
                seen[id(value)] = by_columns, value
                return by_columns
        parts = parts_of(value, seen, version)
        if parts is None:
            parts = [kind.__name__]
            seen.by_type = seen.by_type or []
            seen.by_type.append(value)
        encoded_parts = [_encode(part, seen, version) for part in parts]
        if isinstance(value, _UNORDERED):
            has_floats = kind is not dict and float in map(type, parts)
            encoded_parts.sort(key=_with_float_as_text if has_floats else None)
            if len(encoded_parts) > 1 and encoded_parts[1][0] in b"#(":
                encoded_parts.insert(0, _unordered_mark(version))
        seen[id(value)] = _joined(b"".join(encoded_parts), version), value
    encoded, _ = seen[id(value)]
    return encoded


def _with_float_as_text(encoded: bytes) -> bytes:
    """Return the key that sorts a set, which must equal the same list in every version."""
    return b"r%a;" % _FLOAT.unpack(encoded)[1] if encoded.startswith(b"f") else encoded


def _joined(content: bytes, version: int) -> bytes:
    """Return the encoding of an object, given the joined encodings of its parts."""
    if version < Version.PORTABLE_DIGESTS:
        return b"#" + blake2b(content, digest_size=16).digest()
    if len(content) <= _MAX_INLINE_BYTES:
        return b"(%b)" % content
    return b"#" + sha256(content).digest()[:16]  # most processors have instructions for it


def _unordered_mark(version: int) -> bytes:
    """Return what precedes several sorted objects, so that no list of them is equal by chance."""
    return b"u" if version >= Version.PORTABLE_DIGESTS else b""


class _Columns(ColumnEncoder):
    """Computes `_encode` for large plain data and the records in it.

    It rejects any other object that could be part of a cycle, whose encoding depends on the order
    of the walk, and any that callers look for in `Seen`.
    """

    def __init__(self, seen: Seen, version: int) -> None:
        super().__init__()
        self._seen = proxy(seen)  # a cycle would keep the arguments alive
        self._version = version
        self._most_inline = _MAX_INLINE_BYTES if version >= Version.PORTABLE_DIGESTS else -1

    def _others(self, values: Column) -> Encodings:
        first, seen, version = values[0], self._seen, self._version
        kind = type(first)
        if kind is str:
            return map(add, map(_string_head, map(len, values)), utf8(values))
        if kind is int:
            return [b"i%x;" % value for value in values]
        if kind is float and version >= Version.PORTABLE_DIGESTS:
            if isnan(sum(values)):
                return (_encode(value, seen, version) for value in values)
            return map(_FLOAT.pack, repeat(b"f"), values)
        if kind in (float, bool, type(None)):
            return map(b"r%a;".__mod__, values)
        is_set = kind is set or kind is frozenset
        if kind in ATOMS or (is_set and ATOMS.issuperset(map(type, chain.from_iterable(values)))):
            return (_encode(value, seen, version) for value in values)
        # A proxy's `__class__` is that of its target.
        if callable(first) or set(map(attrgetter("__class__"), values)) != {kind}:
            raise NotPlain
        parts = parts_of(first, seen, version)
        if type(parts) is list and isinstance(first, (Enum, *_BY_TEXT)):
            return (_encode(value, seen, version) for value in values)
        if hasattr(kind, "__index__") or hasattr(kind, "__float__"):  # some tensors are numbers
            raise NotPlain
        if parts is None:
            seen.by_type = seen.by_type or []
            seen.by_type += values
            return repeat(_encode([kind.__name__], seen, version), len(values))
        if type(parts) is GeneratorType and have_same_fields(values):
            return self._nested(values, self._records)
        raise NotPlain

    def _records(self, records: Column) -> Encodings:
        """See `_parts_by_name`."""
        fields = sorted(fields_of(records[0]) or (), key=attrgetter("name"))
        names = self.column([type(records[0]).__name__] * len(records))
        columns = [self._field(field, records) for field in fields]
        return self._sequences(list, map(b"".join, zip(names, *columns, strict=True)))

    def _field(self, field: Field, records: Column) -> Iterator[bytes]:
        name, _, default, factory = field
        values = list(map(getattr, records, repeat(name), repeat(default)))
        label, blank = (_encode(each, Seen(), self._version) for each in (name, default))
        defaults: dict[tuple[type, bytes], bool] = {}
        for value, encoded in zip(values, self.column(values), strict=True):
            is_omitted: bool | None = False
            if encoded == blank or type(value) is factory:
                if (is_omitted := defaults.get(key := (type(value), encoded))) is None:
                    is_omitted = is_default(field._replace(value=value), Seen(), self._version)
                    defaults[key] = is_omitted
            yield b"" if is_omitted else label + encoded

    def _sequences(self, kind: type, contents: Encodings) -> Encodings:
        version, most = self._version, self._most_inline
        return (b"(%b)" % c if len(c) <= most else _joined(c, version) for c in contents)

    def _pairs(self, keys: Encodings, values: Encodings) -> Encodings:
        return self._sequences(tuple, map(add, keys, values))

    def _dicts(self, rows: Iterable[Encodings], sizes: list[int]) -> Encodings:
        mark = _unordered_mark(self._version)
        marks = [mark if size > 1 else b"" for size in sizes]
        return self._sequences(dict, map(add, marks, map(b"".join, map(sorted, rows))))

    def _table(self, keys: list[bytes], columns: list[Encodings], sizes: list[int]) -> Encodings:
        if self._most_inline < 0:
            return super()._table(keys, columns, sizes)
        # No item of a short dict is hashed, so its items are in the order of their keys.
        mark = _unordered_mark(self._version) if len(keys) > 1 else b""
        items = b"".join(b"(%b%%b)" % key.replace(b"%", b"%%") for key in keys)
        template, most = b"(%b%b)" % (mark, items), self._most_inline + len(b"()")

        def long(row: Encodings) -> bytes:
            pairs = map(_joined, map(add, keys, row), repeat(self._version))
            return _joined(mark + b"".join(sorted(pairs)), self._version)

        rows = zip(*columns, strict=True)
        return [short if len(short := template % row) <= most else long(row) for row in rows]


def parts_of(value: Any, seen: Seen, version: int) -> Any:
    """Return the parts of a value that its digest covers, or None if only its type counts.

    Anything that a set can hold by value is digested by value, because set order is arbitrary.
    """
    kind: Any = type(value)
    if kind is tuple or kind is list:
        return value
    if kind is FunctionType:
        return _function_parts(value, seen, version)
    if (
        version >= Version.NAMED_FIELDS
        and isinstance(value, tuple)
        and (fields := fields_of(value))
    ):
        return _parts_by_name(value, fields, seen, version)
    if isinstance(value, _COLLECTIONS):
        return value
    if isinstance(value, MAPPINGS):
        return value.items()
    if kind is MethodType or issubclass(kind, MethodObject):
        name = remote_name(value)
        return [name] if name else [value.__name__, value.__self__]
    if isinstance(value, partial):
        return value.func, value.args, value.keywords
    if kind is HTTPStatus and version < Version.PORTABLE_DIGESTS:
        seen.varies = True
        if imitated_python.get() < 13:
            return [FORMER_STATUS_NAMES.get(value, value.name)]
    if isinstance(value, Enum):
        return [value.name]
    if isinstance(value, _BY_TEXT):
        return [str(value)]
    if (plain := native(value)) is not value:
        return [plain]
    # Exclude user-defined classes.
    if issubclass(kind, Identified) and kind.__module__.startswith("paxos_ray."):
        identifiers = value._identifiers()  # noqa: SLF001 - not for users
        return [each for each in identifiers if isinstance(each, str | int | UUID)]
    if isinstance(value, type):
        return [value.__name__]
    if version < Version.NAMED_FIELDS:
        return _parts_by_position(value)
    if (fields := fields_of(value)) is not None:
        return _parts_by_name(value, fields, seen, version)
    return array_content(value)


def _parts_by_name(record: Any, fields: list[Field], seen: Seen, version: int) -> Iterator[Any]:
    """Yield a record's class name and non-default fields.

    Omitting defaults lets a record gain a field. The class name is included because another class
    may have different defaults.
    """
    yield type(record).__name__
    for field in sorted(fields, key=attrgetter("name")):
        if not is_default(field, seen, version):
            yield field.name
            yield field.value


def _parts_by_position(value: Any) -> list[Any] | None:
    """Return a record's parts for journal version 1."""
    kind: Any = type(value)
    if is_hashed_by_value(kind):
        if dataclasses.is_dataclass(kind):
            fields = kind.__dataclass_fields__.items()
            return [getattr(value, name, None) for name, field in fields if field.compare]
        if hasattr(kind, "__attrs_attrs__"):
            return [getattr(value, each.name) for each in kind.__attrs_attrs__ if each.eq]
        if hasattr(kind, "model_fields"):
            return [getattr(value, name, None) for name in kind.model_fields]
    return None


def _function_parts(function: FunctionType, seen: Seen, version: int) -> list[Any]:
    """Return a function's name and, for a lambda or inner function, its captured values.

    Captured values are hidden arguments, but a decorator's closure cells are not.
    """
    is_inner = "<" in function.__qualname__  # as in `<lambda>` and `<locals>`
    if not is_inner or hasattr(function, "__wrapped__"):
        return [function.__name__]
    cells = map(cell_content, function.__closure__ or ())
    name: object = function.__name__
    if name == "<lambda>" and version >= Version.PORTABLE_DIGESTS:
        name = portable_symbols(function.__code__)
    elif name == "<lambda>":
        seen.varies = True
        name = compiled_symbols(function.__code__, imitated_python.get() < 14)
    return [name, function.__defaults__, function.__kwdefaults__, *cells]


@lru_cache(maxsize=_CACHED)
def portable_symbols(code: CodeType) -> frozenset[str]:
    """Return the symbols for journal version 5 and later, which ignore all grouping."""
    symbols = set[str]()
    for inner in nested_code(code):
        symbols.update(inner.co_names)
        for load in _loads(inner):
            # Compilers add and drop empty strings in f-strings.
            symbols.update(ascii(each) for each in _leaves(load.argval) if each != "")
    return frozenset(symbols)


@lru_cache(maxsize=_CACHED)
def compiled_symbols(code: CodeType, is_before_3_14: bool) -> frozenset[object]:
    """Return the symbols for earlier journals: only the constants that are loaded one by one.

    Python 3.14 groups the bounds of a slice, and earlier versions group the keys of a dict.
    """
    symbols = set[object]()
    for inner in nested_code(code):
        symbols.update(inner.co_names)
        grouped = _constant_keys(inner) if is_before_3_14 else ()
        for load in _loads(inner):
            if is_before_3_14 and _has_slice(load.argval):
                symbols.update(_leaves(load.argval))
            elif type(load.argval) in _PLAIN and load.offset not in grouped:
                symbols.add(load.argval)
    return frozenset(symbols)


def _loads(code: CodeType) -> Iterator[dis.Instruction]:
    return (each for each in dis.get_instructions(code) if each.opname in _LOADS)


def _leaves(constant: Any) -> Iterator[Any]:
    if type(constant) is slice:
        constant = constant.start, constant.stop, constant.step
    if type(constant) in (tuple, frozenset):
        for each in constant:
            yield from _leaves(each)
    elif type(constant) in _PLAIN:
        yield constant


def _has_slice(constant: Any) -> bool:
    return type(constant) is slice or (type(constant) is tuple and slice in map(type, constant))


def _constant_keys(code: CodeType) -> set[int]:
    """Return the offsets that load the keys of dicts that have several keys, all constant."""
    offsets = set[int]()
    stack: list[int | None] | None = []  # the offset that loaded each item, if it is a constant
    jumps: dict[int, list[int | None]] = {}
    for each in dis.get_instructions(code):
        if (joining := jumps.pop(each.offset, None)) is not None:
            pairs = zip(joining, joining if stack is None else stack, strict=False)
            stack = [one if one == other else None for one, other in pairs]
        if stack is None:  # an exception handler
            continue
        if each.opname == "BUILD_MAP" and (count := each.arg or 0) > 1:
            if None not in (keys := stack[-2 * count :: 2]):
                offsets.update(key for key in keys if key is not None)
        if each.jump_target is not None:
            jumps[each.jump_target] = _after(stack, each, jump=True)
        is_last = each.opname.startswith(("JUMP_", "RETURN_VALUE", "RERAISE"))
        stack = None if is_last else _after(stack, each, jump=False)
    return offsets


def _after(stack: list[int | None], step: dis.Instruction, jump: bool) -> list[int | None]:
    """Return the stack of `_constant_keys` after an instruction."""
    if step.opname in _LOADS:
        return [*stack, step.offset]
    effect = dis.stack_effect(step.opcode, step.arg, jump=jump)
    after = [*stack, *[None] * effect][: len(stack) + effect]
    has_result = not step.opname.startswith(("POP_", "STORE_", "JUMP_", "NO", "EXTENDED_ARG"))
    return [*after[:-1], None] if after and has_result else after


def on_earlier_pythons[T](compute: Callable[[], T]) -> Iterator[T]:
    """Yield the result of `compute` for Python 3.13, and for 3.12, whose digests 3.11 shares."""
    for minor in (13, 12):
        with imitated_python.set(minor):
            result = compute()
        yield result


class RecordedDigests:
    """Recognizes the digests that Python 3.11 to 3.13 wrote into journals before version 5.

    Those Pythons identify some lambdas and HTTP statuses differently. A journal does not name its
    Python, so a replay uses an earlier Python's digest wherever the journal contains it.
    """

    def __init__(self, entries: Iterable[Entry]) -> None:
        self._recorded = {
            *(key.split(":")[-2].partition(".")[0] for entry in entries for key in entry.began),
            *(sent.rpartition(":")[2] for entry in entries for sent in entry.sent),
        }
        self._chosen: dict[str, str] = {}

    def choose(
        self, compute: Callable[[], str], trace: Callable[[str], str] = lambda digest: digest
    ) -> str:
        """Return the digest from `compute` that the journal uses, by default this Python's.

        `trace` maps a digest to the one that it leaves in the journal.
        """
        own = compute()
        if own not in self._chosen and trace(own) not in self._recorded:
            for digest, traced in on_earlier_pythons(lambda: (each := compute(), trace(each))):
                if traced in self._recorded:
                    self._chosen[own] = digest
                    break
        return self._chosen.get(own, own)
