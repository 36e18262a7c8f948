"""The entries of a map: their indexes by expiry and session, and the compares and undo steps of
transactions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import Standard, natural, session_of
from paxos_ray.machines.standard.key_index import KeyIndex, SessionKeyIndex
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.scalar_types import ATOMS

_BULK_KEYS = 500
"""If more keys than this are deleted together, their marks are removed as a whole."""

_TEXTS, _INTEGERS = frozenset((str,)), frozenset((int,))


_OPERATORS: dict[str, Callable[[int, int], bool]] = {
    "==": int.__eq__,
    "!=": int.__ne__,
    "<": int.__lt__,
    "<=": int.__le__,
    ">": int.__gt__,
    ">=": int.__ge__,
}


Row = tuple[Any, int, int, int | None, tuple[int, ...] | None]
"""The stored entry of a key: `(value, version, created, expires, owner)`.

`version` is the map's revision at the key's last change, `created` that at its creation. The key is
deleted at the stamp `expires` (ms of log time; None: never), and with the session `owner` (None:
with none). Python's garbage collector need not look at plain tuples.
"""


class DeletedRange(NamedTuple):
    """Keys that were deleted together: the range, the rows, and their marks if these were cut as
    well."""

    start: str
    end: str | None
    rows: Pages[str, Row]
    due: KeyIndex | None
    owned: KeyIndex | None


UndoStep = tuple[str, Row | None] | DeletedRange
"""One step of a transaction, as needed to undo it: a key and its entry before, or a
`DeletedRange`."""


class MapEntries(Standard):
    """The base of `Map`: it stores the entries. Each has a *mark* for the stamp at which it
    expires, and one for the session with which it is deleted."""

    __slots__ = ("_due", "_owned", "_rows", "_undo")

    def __init__(self) -> None:
        self._rows: Pages[str, Row] = Pages()
        self._due = KeyIndex()  # the stamp at which a key expires
        self._owned = SessionKeyIndex()  # the session with which a key is deleted
        self._undo: list[UndoStep] | None = None  # only set within a transaction

    def _version(self, key: str) -> int:
        row = self._rows.get(key)
        return 0 if row is None else row[1]

    def _store(self, key: str, old: Row | None, new: Row | None) -> None:
        """Replace the entry `old` of a key (None: absent) by `new`. All changes of single keys come
        through here."""
        if self._undo is not None:
            self._undo.append((key, old))
        if old is not None:
            if old[3] is not None:
                self._due.remove(old[3], key)
            if old[4] is not None:
                self._owned.remove(old[4], key)
        if new is not None:
            self._rows[key] = new
            if new[3] is not None:
                self._due.add(new[3], key)
            if new[4] is not None:
                self._owned.add(new[4], key)
        elif old is not None:
            del self._rows[key]

    def _set_marks(self, key: str, row: Row, marked: bool) -> None:
        for index, mark in ((self._due, row[3]), (self._owned, row[4])):
            if mark is not None:
                (index.add if marked else index.remove)(mark, key)

    def _unmark_range(self, start: str, end: str | None, rows: Pages[str, Row]) -> DeletedRange:
        """Remove the marks of the rows that were deleted from this range."""
        if len(rows) > _BULK_KEYS:
            due, owned = (
                index.cut(start, end) if index else None for index in (self._due, self._owned)
            )
            return DeletedRange(start, end, rows, due, owned)
        if self._due or self._owned:
            for key, row in rows.items():
                self._set_marks(key, row, marked=False)
        return DeletedRange(start, end, rows, None, None)

    def _undo_step(self, step: UndoStep) -> None:
        """Undo one step of a transaction. Steps are undone last to first."""
        if not isinstance(step, DeletedRange):
            key, old = step
            self._store(key, self._rows.get(key), old)
            return
        start, end, rows, due, owned = step
        self._rows.paste(rows)
        if len(rows) > _BULK_KEYS:
            for index, removed in ((self._due, due), (self._owned, owned)):
                if removed is not None:
                    index.paste(start, end, removed)
        else:
            for key, row in rows.items():
                self._set_marks(key, row, marked=True)


def free_range(cut: DeletedRange) -> None:
    """Free the rows of a range that will not be restored."""
    if len(cut.rows) > _BULK_KEYS:
        for large in (cut.rows, cut.due, cut.owned):
            if large is not None:
                release(large)


def checked_rows(keys: Sequence[Any], columns: list[tuple[Any, ...]]) -> list[Row]:
    """The rows of a snapshot, checked. Raises `TypeError` or `ValueError`."""
    values, versions, created, expires, owners = columns
    if not _TEXTS.issuperset(map(type, keys)):
        raise TypeError
    if not (ATOMS.issuperset(map(type, values)) or all(map(is_plain, values))):
        raise TypeError
    for numbers in (versions, created):
        if not _INTEGERS.issuperset(map(type, numbers)) or min(numbers, default=0) < 0:
            raise TypeError
    if created is not versions:  # most are equal, and sharing one number saves memory
        created = tuple(
            one if one == other else other for one, other in zip(versions, created, strict=True)
        )
    if expires.count(None) < len(expires):
        expires = tuple(None if field is None else natural(field) for field in expires)
    if owners.count(None) < len(owners):
        owners = tuple(None if field is None else session_of(field) for field in owners)
    return list(zip(values, versions, created, expires, owners, strict=True))


def check_compare(compare: Any) -> None:
    """Raise `InvalidArguments` unless `compare` is as `Map.transaction` describes."""
    if type(compare) not in (list, tuple) or len(compare) != 4:
        raise InvalidArguments("transaction: a compare must be (key, field, operator, operand)")
    key, field, operator, operand = compare
    if type(key) is not str or type(field) is not str or type(operator) is not str:
        raise InvalidArguments("transaction: a compare's key, field and operator must be text")
    allowed: tuple[str, ...]
    if field == "value":
        fits, allowed = is_plain(operand), ("==", "!=")
    elif field == "exists":
        fits, allowed = type(operand) is bool, ("==", "!=")
    elif field in ("version", "created"):
        fits, allowed = type(operand) is int, tuple(_OPERATORS)
    else:
        raise InvalidArguments(
            "transaction: a compare's field must be value, exists, version or created"
        )
    if operator not in allowed:
        raise InvalidArguments(
            f"transaction: {field} can only be compared with {', '.join(allowed)}"
        )
    if not fits:
        raise InvalidArguments(
            f"transaction: {field} cannot be compared with {type(operand).__name__}"
        )


def compare_holds(row: Row | None, field: str, operator: str, operand: Any) -> bool:
    """Whether the entry `row` (None: the key is absent) passes a compare that has been checked."""
    if field == "value":
        equal = row is not None and same(row[0], operand)
        return equal is (operator == "==")
    if field == "exists":
        return ((row is not None) is operand) is (operator == "==")
    number = 0 if row is None else row[1] if field == "version" else row[2]
    return _OPERATORS[operator](number, operand)
