"""Digests of mutable records, tensors and tables.

A step's identity covers only the types of these objects. Version 3 journals also store these
digests.

There is one digest per field per class, no matter how many instances an argument contains. A
timestamp therefore does not mask the other fields, and a class can gain or lose a field. The items
of a small dict or tuple within a field also count as fields.
"""

import weakref
from collections import ChainMap, UserDict, UserList, UserString, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from functools import partial
from hashlib import blake2b
from itertools import chain, compress, repeat
from operator import is_, itemgetter
from types import SimpleNamespace
from typing import Any, Final, NamedTuple
from uuid import UUID

from paxos_ray.durable.workflows.journal import Version
from paxos_ray.durable.workflows.replay.contents import (
    array_content,
    declared_fields,
    have_same_fields,
)
from paxos_ray.durable.workflows.replay.step_identity import (
    ATOMS,
    Seen,
    digest_of,
    digests_of_atoms,
    parts_of,
)
from paxos_ray.machines.classes.call_digest import MAPPINGS
from paxos_ray.machines.user_code.digests.array_contents import (
    is_instance,
    is_table,
    table_content,
    tensor_content,
)
from paxos_ray.machines.user_code.digests.columns import (
    CONTAINERS,
    MIN_ITEMS,
    Column,
    NotPlain,
    grouped,
)
from paxos_ray.machines.user_code.user_modules import is_user_module

_VERSION: Final = Version.CONTENTS
_LARGE_PARTS: Final = 1_000  # a value with more parts is not reread for each step
_PART_BYTES: Final = 1_000  # this many bytes of a string count as one part
_MAX_KEPT: Final = 8  # cached large values without weak reference support, such as lists
_MAX_ITEMS: Final = 64  # maximum number of items in a field that get their own digests
_MAX_DEPTH: Final = 8  # of the rows that are read by columns
_WRAPPERS: Final = ChainMap, UserDict, UserList, UserString


class AdvisoryDigest(str):
    """A digest of content that new code may change harmlessly.

    The content belongs to an object that does not define `==`, such as a client.
    """

    __slots__ = ()


ARRAYS: Final = ""
"""The field name for tensors and tables that are not inside a record."""

Digests = dict[str, str]
"""Field digests, keyed by names such as `Order.id` and `Order.notes['at']`."""

type _Join = Callable[[list[Any]], Any]
type _Row = tuple[str, Iterable[tuple[str, str]]]  # a `_Part` with its fields as pairs


class _Part(NamedTuple):
    """The digests of one part of a value.

    `digest` covers only the classes of the part's records, whose content is in `fields`. The part's
    items are also in `fields`, with names that start with a bracket until a record claims them.
    """

    digest: str
    fields: Digests


class _Table(NamedTuple):
    """The `_Part` of each of several values that have one shape. Each column is read lazily."""

    digest: Iterable[str]
    fields: dict[str, Iterable[str]]
    max_size: int = 0  # no value contains more parts


class _Mixed(Exception):
    """The rows of a table differ in shape. The argument has a label for each row's shape."""


@dataclass(slots=True)
class _CachedPart:
    """A cached `part`, valid while the value has this `revision` and identical `members`."""

    part: _Part
    revision: int
    members: list[Any]
    reference: weakref.ref[Any]
    is_checked: bool = False  # whether it was read again after a step


class FieldReader:
    """Digests the arguments in one run, skipping the run's actor."""

    def __init__(self, actor: object) -> None:
        self._actor = actor
        self._large: dict[int, _CachedPart] = {}
        self._kept: deque[object] = deque(maxlen=_MAX_KEPT)
        self._seen: dict[int, tuple[_Part, Any]] = {}  # holds the value so its ID is not reused
        self._counted: dict[int, Any] = {}  # the values that tables have added to `_parts_read`
        # The values that `_atoms` last read for each column, and their digests.
        self._columns: dict[str, tuple[Column, list[str]]] = {}
        self._parts_read = 0
        self._given: dict[int, Any] = {}
        self._is_noting = False
        self._is_after_step = False

    def can_read(self, value: Any) -> bool:
        """Return whether an object identified only by type has readable content."""
        with suppress(Exception):  # the attributes of a user's class can raise anything
            is_array = is_instance(value, "torch", "Tensor") or is_table(value)
            return is_array or self._fields(value) is not None
        return False

    def note_given(self, value: Any) -> None:
        """Record that a value came from the journal, so no part of it is a client."""
        self._is_noting = True
        self.read(value, is_after_step=True)
        self._is_noting = False

    def read(self, argument: Any, is_after_step: bool = False) -> Digests:
        """Return one argument's digests, or an empty dict if it cannot be read.

        A replay does not reread arguments after a step, so such a read must not affect later
        digests.
        """
        self._is_after_step = is_after_step
        try:
            if not (is_after_step or self._has_any(argument)):
                return {}
            return _limited(self._part(argument).fields)
        except Exception:  # noqa: BLE001 - it may be too deep, or a step may be mutating it
            return {}
        finally:
            self._seen = {}
            self._counted = {}

    def _has_any(self, argument: Any) -> bool:
        """Return whether an argument has content that the step's identity does not cover."""
        if type(argument) in ATOMS:
            return False
        if id(argument) in self._large or self.can_read(argument):
            return True
        seen = Seen()
        digest_of(argument, _VERSION, seen)
        return any(map(self.can_read, seen.by_type))

    def _part(self, value: Any) -> _Part:
        key = id(value)
        if key in self._seen:
            return self._seen[key][0]
        if key in self._large and self._holds(self._large[key], value):
            return self._large[key].part
        self._seen[key] = _Part("^", {}), value  # placeholder for circular references
        parts_before = self._parts_read
        is_builtin = type(value) in (list, tuple, dict)
        content = None if is_builtin else _array_content(value)
        if content is not None:
            digest = digest_of(content, _VERSION)
            part = _Part(digest, {ARRAYS: digest})
        elif not is_builtin and (fields := self._fields(value)) is not None:
            part = self._record(value, fields)
        elif isinstance(value, MAPPINGS):
            keys = _sorted_keys(value)
            if len(keys) <= _MAX_ITEMS and all(type(each) is str for each in keys):
                part = self._items({each: value[each] for each in keys})
            else:
                part = self._sequence([each for key in keys for each in (key, value[key])])
        elif type(value) is tuple and len(value) <= _MAX_ITEMS:
            part = self._items(dict(enumerate(value)))
        elif isinstance(value, set | frozenset | date):
            part = self._leaf(value)
        else:
            parts = parts_of(value, Seen(), _VERSION)
            part = self._sequence([type(value).__name__] if parts is None else parts)
        if key in self._counted:
            self._parts_read = parts_before
        if content is not None or self._parts_read - parts_before > _LARGE_PARTS:
            self._remember(value, part, is_array=content is not None)
        self._seen[key] = part, value
        return part

    def _leaf(self, value: Any) -> _Part:
        return _Part(digest_of(value, _VERSION), {})

    def _member(self, value: Any) -> _Part:
        self._parts_read += _size(value)
        return self._leaf(value) if type(value) in ATOMS else self._part(value)

    def _sequence(self, values: Iterable[Any]) -> _Part:
        items = []
        shared: dict[str, tuple[str]] = {}  # a shared item is encoded once
        by_name: dict[str, list[str]] = defaultdict(list)
        for value, row in self._runs(values):
            if row is None:
                self._parts_read += _size(value)
                if type(value) in ATOMS:
                    items.append(value)
                    continue
                part = self._part(value)
            digest, fields = row or (part.digest, part.fields.items())
            items.append(shared.setdefault(digest, (digest,)))
            for name, each in fields:
                by_name[name].append(each)
        return _Part(digest_of(items, _VERSION), _joined_by_name(by_name, _joined))

    def _runs(
        self, values: Any, start: int = 0, length: int = MIN_ITEMS**2
    ) -> Iterator[tuple[Any, _Row | None]]:
        """Yield each value with its row, or with None if it must be walked.

        Values are read in runs of `length`, so that an odd one affects only its neighbors.
        """
        is_long = type(values) in (list, tuple) and min(len(values), length) >= MIN_ITEMS
        if not is_long or ATOMS.issuperset(map(type, values)):
            yield from zip(values, repeat(None))
            return
        for index in range(0, len(values), length):
            run = list(values[index : index + length])
            sizes: list[Any] = []
            try:
                rows = self._rows(run, str(start + index), sizes)
            except NotPlain:
                yield from self._runs(run, start + index, length // MIN_ITEMS)
            else:
                self._parts_read += len(run) + sum(self._count(*each) for each in sizes)
                yield from zip(run, rows, strict=True)

    def _rows(self, values: Column, path: str, sizes: list[Any]) -> Iterator[_Row]:
        """Read a table for each shape among the values."""
        if not ATOMS.isdisjoint(map(type, values)):
            raise NotPlain
        count = len(sizes)
        try:
            digests, fields, _ = self._table(values, path, sizes)
        except _Mixed as mixed:
            del sizes[count:]
            (labels,) = mixed.args
        else:
            cells = zip(*fields.values(), strict=True) if fields else repeat(())
            return zip(digests, map(zip, repeat(fields), cells), strict=False)
        groups = grouped(values, labels)
        if len(values) < max(MIN_ITEMS, 4 * len(groups)):  # the walk is faster
            raise NotPlain
        rows = {
            label: self._rows(group, f"{path}.{number}", sizes)
            for number, (label, group) in enumerate(groups.items())
        }
        return map(next, map(rows.__getitem__, labels))

    def _count(self, values: Column, sizes: Iterable[int]) -> int:
        """Return the total size of the new values. It decides what is cached, as in the walk."""
        by_id = dict(zip(map(id, values), sizes, strict=True))
        is_new = [key not in self._seen and key not in self._counted for key in by_id]
        self._counted.update(zip(map(id, values), values, strict=True))
        return sum(compress(by_id.values(), is_new))

    def _table(self, values: Column, path: str, sizes: list[Any]) -> _Table:
        """Compute `_member` by columns, and add the arguments for `_count` to `sizes`.

        Raises:
            NotPlain: A value is of another type, or could be cyclic or cached.
            _Mixed: The values differ in shape.
        """
        first, kinds = values[0], set(map(type, values))
        if kinds <= ATOMS:
            return _Table(self._atoms(path, values), {})
        if len(kinds) > 1:
            raise _Mixed([each in ATOMS or each for each in map(type, values)])
        kind = type(first)
        is_special = not {id(self._actor), *self._large}.isdisjoint(map(id, values))
        if is_special or path.count("/") == _MAX_DEPTH:
            raise NotPlain
        if kind in (Decimal, UUID) or issubclass(kind, Enum | date):
            if self._fields(first) is not None or isinstance(first, (list, tuple, *MAPPINGS)):
                raise NotPlain
            return _Table((self._part(each).digest for each in values), {}, 1)
        if kind is list and ATOMS.issuperset(map(type, chain.from_iterable(values))):
            own = [sum(map(_size, each)) for each in values]
            if max(own) > _LARGE_PARTS:
                raise NotPlain
            sizes.append((values, own))
            return _Table(_list_digests(values), {}, max(own))
        digest, columns = self._split(values)
        found, items, most, cells = [], [], 0, [[0] * len(values)]
        for number, (name, column) in enumerate(columns.items()):
            inner = self._table(column, f"{path}/{kind.__name__}{number}", sizes)
            found.append(inner.fields if kind is list else _named(name, inner, _joined_rows))
            items.append(column if type(column[0]) in ATOMS else zip(inner.digest, strict=True))
            cells.append(_sizes(column))
            if (most := most + max(cells[-1]) + inner.max_size) > _LARGE_PARTS:
                raise NotPlain
        sizes.append((values, map(sum, zip(*cells, strict=True))))
        digests = (
            _list_digests(zip(*items, strict=True)) if kind is list else [digest] * len(values)
        )
        return _Table(digests, _merged(found, _joined_rows), most)

    def _split(self, rows: Column) -> tuple[str, dict[str, Column]]:
        """Return the digest that `_items` or `_record` gives each row, and the rows' columns."""
        first = rows[0]
        kind = type(first)
        if kind in CONTAINERS:
            if max(map(len, rows)) > _MAX_ITEMS:
                raise NotPlain
            if kind is dict and not {str}.issuperset(map(type, chain.from_iterable(rows))):
                raise NotPlain
            if len(set(shapes := list(map(tuple if kind is dict else len, rows)))) > 1:
                raise _Mixed(shapes)
            keys = _sorted_keys(first) if kind is dict else list(range(len(first)))
            columns = {f"[{key!r}]": list(map(itemgetter(key), rows)) for key in keys}
            return digest_of(keys, _VERSION), columns
        if declared_fields(first) is None or not have_same_fields(rows):
            raise NotPlain
        if _array_content(first) is not None or (fields := self._fields(first)) is None:
            raise NotPlain
        return digest_of(kind.__name__), {
            f"{kind.__name__}.{name}": list(map(getattr, rows, repeat(name), repeat(...)))
            for name in sorted(fields)  # the walk handles a missing field
        }

    def _atoms(self, path: str, values: Column) -> Iterator[str]:
        """Yield the digest of each value in a column.

        Hashing is the main cost, and most values are read again after the step, or for the next.
        """
        earlier, digests = self._columns.get(path, ([], []))
        is_extended = len(earlier) <= len(values) and all(map(is_, earlier, values))
        if not is_extended or bytearray in map(type, earlier):
            digests = []
        if new := values[len(digests) :]:
            digests = digests + digests_of_atoms(new)
            self._columns[path] = values, digests
        yield from digests

    def _items(self, items: dict[Any, Any]) -> _Part:
        found = [_named(f"[{key!r}]", self._member(value)) for key, value in items.items()]
        return _Part(digest_of(list(items), _VERSION), _merged(found))

    def _record(self, record: Any, fields: dict[str, Any]) -> _Part:
        kind: Any = type(record)
        found = _merged(
            _named(f"{kind.__name__}.{name}", self._member(fields[name])) for name in sorted(fields)
        )
        found.pop(ARRAYS, None)
        is_plain = kind.__eq__ is object.__eq__ and declared_fields(record) is None
        if is_plain and not self._is_given(record):
            found = {name: AdvisoryDigest(digest) for name, digest in found.items()}
        return _Part(digest_of(kind.__name__), found)

    def _fields(self, value: Any) -> dict[str, Any] | None:
        """Return a value's compared fields by name, or None if it is not a record."""
        kind = type(value)
        if value is self._actor or kind.__module__.startswith("paxos_ray."):
            return None
        if (declared := declared_fields(value)) is not None:
            model = getattr(kind, "model_fields", {})
            excluded = {name for name, each in model.items() if each.exclude}
            fields = {each.name: each.value for each in declared if each.name not in excluded}
            return fields | (getattr(value, "__pydantic_private__", None) or {})
        if isinstance(value, deque):
            return {"items": list(value)}
        fields = {"args": value.args} if isinstance(value, BaseException) else {}
        is_open = kind is SimpleNamespace or issubclass(kind, _WRAPPERS)
        is_open = is_open or is_user_module(kind.__module__)
        if not is_open or parts_of(value, Seen(), _VERSION) is not None:
            return fields or None
        attributes = getattr(value, "__dict__", {})
        return fields | {name: each for name, each in attributes.items() if name[:1] != "_"}

    def _remember(self, value: Any, part: _Part, is_array: bool) -> None:
        """Cache a large value's digests. Rereading it for every step would slow down replay."""
        members = self._members(value)
        if self._is_after_step or not (members or is_array):
            return
        all_large = self._large
        key = id(value)
        owner = value
        if not type(value).__weakrefoffset__:
            owner = partial(id, value)
            self._kept.append(owner)
        reference = weakref.ref(owner, lambda _: all_large.pop(key, None))
        all_large[key] = _CachedPart(
            part, _revision(value), members, reference, is_checked=is_array
        )

    def _holds(self, large: _CachedPart, value: Any) -> bool:
        """Return whether a large value's cached digest is still valid.

        This misses deeply nested changes, except those made by the first step that receives the
        value.
        """
        if self._is_after_step and not large.is_checked:
            large.is_checked = True
            return False
        members = self._members(value)
        is_same = len(members) == len(large.members) and all(map(is_, members, large.members))
        return is_same and large.revision == _revision(value)

    def _members(self, value: Any) -> list[Any]:
        if isinstance(value, dict):
            return [*value, *value.values()]
        if isinstance(value, list | tuple | deque):
            return list(value)
        return list((self._fields(value) or {}).values())

    def _is_given(self, value: Any) -> bool:
        if self._is_noting:
            self._given[id(value)] = value
        return id(value) in self._given


def _array_content(value: Any) -> list[Any] | None:
    if is_table(value):
        return table_content(value)
    return tensor_content(value) or array_content(value)


def _revision(value: Any) -> int:
    """Return PyTorch's count of in-place changes to a tensor, or 0 if there is none."""
    is_counted = is_instance(value, "torch", "Tensor") and not value.is_inference()
    return getattr(value, "_version", 0) if is_counted else 0


def _size(value: Any) -> int:
    return 1 + len(value) // _PART_BYTES if isinstance(value, (str, bytes)) else 1


def _sizes(values: Column) -> list[int]:
    has_text = any(issubclass(kind, str | bytes) for kind in set(map(type, values)))
    return list(map(_size, values)) if has_text else [1] * len(values)


def _sorted_keys(mapping: Any) -> list[Any]:
    return sorted(mapping, key=partial(digest_of, version=_VERSION))


def _list_digests(lists: Iterable[Any]) -> Iterator[str]:
    """Yield the digest that `_sequence` computes from each list of items."""
    yield from digests_of_atoms(list(lists))


def _joined(digests: list[str]) -> str:
    digest = blake2b(repr(digests).encode(), digest_size=8).hexdigest()
    return AdvisoryDigest(digest) if AdvisoryDigest in map(type, digests) else digest


def _joined_rows(columns: list[Iterable[str]]) -> Iterable[str]:
    return map(_joined, map(list, zip(*columns, strict=True)))


def _named(name: str, part: _Part | _Table, join: _Join = _joined) -> dict[str, Any]:
    """Return the digests of a part that is a field or an item."""
    if not part.fields:
        return {name: part.digest}
    nested = {name + each if each[:1] == "[" else each: it for each, it in part.fields.items()}
    return _merged([{name: part.digest}, nested], join)


def _limited(digests: Digests) -> Digests:
    """Drop items outside records, and collapse fields with too many items to one digest.

    The step's identity already covers items outside records.
    """
    by_field: dict[str, Digests] = defaultdict(dict)
    for name, digest in digests.items():
        if name[:1] != "[":
            by_field[name.partition("[")[0]][name] = digest
    limited: Digests = {}
    for field, each in by_field.items():
        limited |= each if len(each) <= 1 + _MAX_ITEMS else {field: _joined([*each.values()])}
    return limited


def _merged(all_digests: Iterable[dict[str, Any]], join: _Join = _joined) -> dict[str, Any]:
    by_name: dict[str, list[Any]] = defaultdict(list)
    for digests in all_digests:
        for name, digest in digests.items():
            by_name[name].append(digest)
    return _joined_by_name(by_name, join)


def _joined_by_name(by_name: dict[str, list[Any]], join: _Join) -> dict[str, Any]:
    return {name: each[0] if len(each) == 1 else join(each) for name, each in by_name.items()}
