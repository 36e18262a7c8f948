"""Map entries, their expiration and session indexes, and transaction conditions and rollback."""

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
"""When more keys than this are deleted together, their marks are removed in bulk."""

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
"""A key's stored entry: `(value, version, created, expires, owner)`.

`version` is the map's revision when the key last changed, and `created` is the revision when it was
created. The key is deleted at the stamp `expires` (milliseconds of log time) or when the session
`owner` ends. Either can be None. A row is a plain tuple so that Python's garbage collector can skip
it.
"""


class DeletedRange(NamedTuple):
    """A range of keys deleted together, with their rows and any marks that were cut in bulk."""

    start: str
    end: str | None
    rows: Pages[str, Row]
    due: KeyIndex | None
    owned: KeyIndex | None


UndoStep = tuple[str, Row | None] | DeletedRange
"""An undo record for a transaction step: a key and its previous entry, or a `DeletedRange`."""


class MapEntries(Standard):
    """The base class of `Map`, which stores the entries.

    An entry can have one *mark* for its expiration stamp and one for the session that owns it.
    """

    __slots__ = ("_due", "_owned", "_rows", "_undo")

    def __init__(self) -> None:
        self._rows: Pages[str, Row] = Pages()
        self._due = KeyIndex()  # the stamp at which a key expires
        self._owned = SessionKeyIndex()  # the session that owns an ephemeral key
        self._undo: list[UndoStep] | None = None  # only set within a transaction

    def _version(self, key: str) -> int:
        row = self._rows.get(key)
        return 0 if row is None else row[1]

    def _store(self, key: str, old: Row | None, new: Row | None) -> None:
        """Replace a key's `old` entry with `new`, where None means no entry.

        All single-key changes go through this method.
        """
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
    """Validate and return a snapshot's rows. Raises `TypeError` or `ValueError`."""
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
    """Raise `InvalidArguments` unless `compare` is a valid `Map.transaction` condition."""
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
    """Return whether `row` (None for a missing key) satisfies a validated condition."""
    if field == "value":
        equal = row is not None and same(row[0], operand)
        return equal is (operator == "==")
    if field == "exists":
        return ((row is not None) is operand) is (operator == "==")
    number = 0 if row is None else row[1] if field == "version" else row[2]
    return _OPERATORS[operator](number, operand)
