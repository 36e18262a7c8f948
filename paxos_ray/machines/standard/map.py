"""The replicated map: ordered string keys, versions, expiration in log time and transactions."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, cast

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MANY_EVENTS, Context
from paxos_ray.machines.errors import InvalidArguments, WrongValue, island_full
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import (
    PAGE_BYTES,
    PAGE_ENTRIES,
    Standard,
    check_replacement,
    ending_limit,
    first,
    natural,
    session_of,
    stamp_after,
    within_bytes,
)
from paxos_ray.machines.standard.key_index import KeyIndex, SessionKeyIndex
from paxos_ray.machines.standard.method_spec import change, compares, query, since
from paxos_ray.machines.standard.roles import Arguments, Ends
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    TEXT,
    ArgumentKind,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.limits import MAX_DEPTH, check_answer, heft_of, is_plain
from paxos_ray.machines.values.paged_snapshot import Frozen, thaw
from paxos_ray.machines.values.scalar_types import ATOMS

_SEQUENCE = ArgumentKind(
    "a list or a tuple", lambda value: type(value) in (list, tuple), MAX_DEPTH + 2
)

_SMALL_BYTES = 1_024
"""The largest ephemeral entry that a full island accepts, since such entries act as locks.

This value is part of `Feature.QUOTA`.
"""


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


def _is_ephemeral(arguments: Arguments) -> bool:
    return bool(arguments.get("ephemeral"))


def _calls_in(transaction: Arguments) -> Iterator[tuple[str, Arguments]]:
    """Yield the method and the arguments of each change in a transaction's branches."""
    for method, *arguments in (*transaction["then"], *transaction.get("otherwise", ())):
        if (spec := Map.changes.get(method)) is not None:
            yield method, spec.named(arguments)


def _puts_ephemeral(transaction: Arguments) -> bool:
    return any(_is_ephemeral(arguments) for _, arguments in _calls_in(transaction))


def _expected(arguments: Arguments) -> Iterator[tuple[str, Any]]:
    yield arguments["key"], arguments["expected"]


def _expected_in_transaction(transaction: Arguments) -> Iterator[tuple[str, Any]]:
    for key, target, *_, value in transaction["compares"]:
        if target == "value":
            yield key, value
    for method, arguments in _calls_in(transaction):
        if method == Map.compare_and_set.__name__:
            yield from _expected(arguments)


_PUT: Final = replace(roles.SET, holds_if=_is_ephemeral, holds_key=True, is_per_key=True)
_DELETE_MANY: Final = replace(roles.DELETE, ends=Ends.ANY)
_TRANSACTION: Final = replace(roles.WRITE, holds_if=_puts_ephemeral, ends=Ends.ANY)


class Map[V = Any](Standard):
    """Keys are strings, ordered by code point.

    Two values are equal if they have the same type and compare equal in Python: `True` does not
    equal `1`, but `Decimal("1.0")` equals `Decimal(1)`. `ttl_ms` is a time to live in milliseconds
    of log time, where None means forever.

    #### Revisions and versions

    The map's *revision* starts at 0. It increases by 1 for each call that changes the map, and for
    each batch of keys that expire together or are deleted with a session. A batch has at most 1,000
    keys, and the rest follow with later log entries.

    A key's *version* is the revision at which it last changed. No two states of a key share a
    version, even if the key was deleted in between. A missing key has version 0.

    #### Events

    Events are published under the key that changed:

    - `("put", value, version)`
    - `("deleted", version)`
    - `("expired", version)`
    - `("ended", version)` if the key was deleted with its session
    """

    __slots__ = ("_changed", "_due", "_owned", "_revision", "_rows", "_undo")

    kind = "map"

    def __init__(self) -> None:
        self._rows: Pages[str, Row] = Pages()
        # An entry can have a *mark* in each of these indexes.
        self._due = KeyIndex()  # the stamp at which a key expires
        self._owned = SessionKeyIndex()  # the session that owns an ephemeral key
        self._undo: list[UndoStep] | None = None  # only set within a transaction
        self._revision = 0
        self._changed = False  # whether the current transaction has changed anything

    @change(
        replace(_PUT, ends=Ends.FIRST_ARGUMENT),
        key=TEXT,
        value=PLAIN,
        ttl_ms=maybe(POSITIVE),
        ephemeral=FLAG,
    )
    def put(
        self,
        context: Context,
        key: str,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int:
        """Set a key's value and return its new version.

        This also replaces the key's time to live and owning session.

        Args:
            key: The key to set.
            value: The value to store.
            ttl_ms: Time to live, in milliseconds of log time. By default, the key does not expire.
            ephemeral: Delete the key when the caller's session ends. Defaults to False.
        """
        row = self._rows.get(key)
        if not context.may_grow and not (ephemeral and heft_of((key, value)) <= _SMALL_BYTES):
            if row is None:
                raise island_full()
            check_replacement(context, row[0], value)
        version = self._revision + 1
        created = version if row is None else row[2]
        expires = stamp_after(context, ttl_ms)
        owner = tuple(context.session) if ephemeral else None
        self._store(key, row, (value, version, created, expires, owner))
        context.publish(("put", value, version), key)
        self._finish()
        return version

    @change(_PUT, key=TEXT, value=PLAIN, ttl_ms=maybe(POSITIVE), ephemeral=FLAG)
    def put_if_absent(
        self,
        context: Context,
        key: str,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int | None:
        """Set a key's value only if the key does not exist.

        Args:
            key: The key to set.
            value: The value to store.
            ttl_ms: Time to live, in milliseconds of log time. By default, the key does not expire.
            ephemeral: Delete the key when the caller's session ends. Defaults to False.

        Returns:
            The key's version, or None if the key already exists and nothing was changed.
        """
        if key in self._rows:
            return None
        return self.put(context, key, value, ttl_ms, ephemeral)

    @change(_PUT, key=TEXT, version=NATURAL, value=PLAIN, ttl_ms=maybe(POSITIVE), ephemeral=FLAG)
    def put_if_version(
        self,
        context: Context,
        key: str,
        version: int,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int | None:
        """Set a key's value only if the key has the expected version.

        Args:
            key: The key to set.
            version: The expected version. Pass 0 to require that the key does not exist.
            value: The value to store.
            ttl_ms: Time to live, in milliseconds of log time. By default, the key does not expire.
            ephemeral: Delete the key when the caller's session ends. Defaults to False.

        Returns:
            The key's new version, or None if the version did not match and nothing was changed.
        """
        row = self._rows.get(key)
        if version != (0 if row is None else row[1]):
            return None
        return self.put(context, key, value, ttl_ms, ephemeral)

    @compares(_expected)
    @change(roles.SET, key=TEXT, expected=PLAIN, new=PLAIN)
    def compare_and_set(self, context: Context, key: str, expected: V, new: V) -> bool:
        """Set a key's value only if the key exists and has the expected value.

        The key keeps its time to live and owning session.

        Args:
            key: The key to set.
            expected: The value that the key must have.
            new: The value to store.

        Returns:
            Whether the value was set.
        """
        row = self._rows.get(key)
        if row is None or not same(row[0], expected):
            return False
        check_replacement(context, row[0], new)
        self._revise(context, key, row, new)
        return True

    @change(replace(roles.WRITE, is_per_key=True), key=TEXT, by=INTEGER)
    def increment(self, context: Context, key: str, by: int = 1) -> int:
        """Add to a key's integer value and return the new value.

        The key keeps its time to live and owning session.

        Args:
            key: The key to increment. A missing key counts as 0.
            by: The amount to add. Defaults to 1.

        Raises:
            WrongValue: The current value is not an integer.
        """
        row = self._rows.get(key)
        if row is None:
            self.put(context, key, cast("V", by))
            return by
        if type(row[0]) is not int:
            raise WrongValue(f"the value of {key!r} is not an integer")
        total = row[0] + by
        self._revise(context, key, row, total)
        return total

    @change(
        replace(roles.DELETE, ends=Ends.FIRST_ARGUMENT, is_per_key=True),
        key=TEXT,
        version=maybe(POSITIVE),
    )
    def delete(self, context: Context, key: str, version: int | None = None) -> bool:
        """Delete a key and return whether it was deleted.

        Args:
            key: The key to delete.
            version: If given, delete the key only if it has this version.
        """
        row = self._rows.get(key)
        if row is None or version not in (None, row[1]):
            return False
        self._drop(context, key, row, "deleted")
        self._finish()
        return True

    @change(_DELETE_MANY, start=TEXT, end=maybe(TEXT))
    def delete_range(self, context: Context, start: str = "", end: str | None = None) -> int:
        """Delete a range of keys and return how many were deleted.

        Args:
            start: The inclusive lower bound. By default, starts with the first key.
            end: The exclusive upper bound. By default, continues through the last key.
        """
        rows = self._rows.cut(start, end)
        if not rows:
            return 0
        count, event = len(rows), ("deleted", self._revision + 1)
        if count > MANY_EVENTS:
            context.miss()
        else:
            for key in rows:
                context.publish(event, key)
        deleted = self._unmark_range(start, end, rows)
        if self._undo is not None:
            self._undo.append(deleted)
        else:
            _free_range(deleted)
        self._finish()
        return count

    @change(_DELETE_MANY, prefix=TEXT)
    def delete_prefix(self, context: Context, prefix: str) -> int:
        """Delete all keys with a prefix and return how many were deleted.

        Args:
            prefix: The prefix to match.
        """
        return self.delete_range(context, prefix, prefix_end(prefix))

    @change(roles.SET, key=TEXT, ttl_ms=maybe(POSITIVE))
    def touch(self, context: Context, key: str, ttl_ms: Duration | None = None) -> bool:
        """Reset a key's time to live and return whether the key exists.

        The key's version does not change, and no event is published.

        Args:
            key: The key to update.
            ttl_ms: Time until the key expires, in milliseconds of log time. By default, the key no
                longer expires.
        """
        row = self._rows.get(key)
        if row is None:
            return False
        expires = stamp_after(context, ttl_ms)
        self._store(key, row, (row[0], row[1], row[2], expires, row[4]))
        return True

    @compares(_expected_in_transaction)
    @change(_TRANSACTION, compares=_SEQUENCE, then=_SEQUENCE, otherwise=_SEQUENCE)
    def transaction(
        self,
        context: Context,
        compares: list[Any] | tuple[Any, ...],
        then: list[Any] | tuple[Any, ...],
        otherwise: list[Any] | tuple[Any, ...] = (),
    ) -> tuple[bool, list[Any]]:
        """Check some conditions and atomically run one of two lists of calls.

        The calls run in order, at a single revision. If a call raises an exception, the whole
        transaction is rolled back and raises that exception.

        Args:
            compares: The conditions to check.
            then: The calls to run if all conditions hold.
            otherwise: The calls to run if any condition fails. Defaults to no calls.

        Returns:
            A tuple of whether all conditions held, and a list with the result of each call.

        Example:
            ```python
            stock = island.map("stock")
            stock.put("rope", 3)
            sale = [("increment", "rope", -1), ("increment", "sold")]
            print(stock.transaction([("rope", "value", "==", 3)], sale))  # (True, [2, 1])
            ```

        #### Conditions

        - `(key, "value", operator, value)`, with `==` or `!=`
        - `(key, "exists", operator, flag)`, with `==` or `!=`
        - `(key, "version", operator, number)` or `(key, "created", operator, number)`, with `==`,
          `!=`, `<`, `<=`, `>` or `>=`

        For a missing key, `"version"` and `"created"` are 0, and the value is not equal to
        anything.

        #### Calls

        A call has the form `(method, argument, …)`. It can use any map method, including queries,
        except `transaction` and `page`.
        """
        calls = self.plan(compares, then, otherwise)
        held = all(_compare_holds(self._rows.get(compare[0]), *compare[1:]) for compare in compares)
        undo: list[UndoStep] = []
        self._undo, self._changed = undo, False
        try:
            answers = [
                function(self, *((context,) if changes else ()), *arguments)
                for function, changes, arguments in calls[0 if held else 1]
            ]
            check_answer(answers, context.level)
        except Exception:
            self._undo = None
            for step in reversed(undo):
                self._undo_step(step)
            raise
        self._undo = None
        for step in undo:
            if isinstance(step, DeletedRange):
                _free_range(step)
        if self._changed:
            self._finish()
        return held, answers

    @staticmethod
    def plan(
        compares: list[Any] | tuple[Any, ...],
        then: list[Any] | tuple[Any, ...],
        otherwise: list[Any] | tuple[Any, ...] = (),
    ) -> list[list[tuple[Callable[..., Any], bool, tuple[Any, ...]]]]:
        """Validate a transaction and resolve the calls in both branches.

        For each call, returns its function, whether it can change the map, and its arguments.
        Raises `InvalidArguments` for a malformed transaction, regardless of the map's contents.
        """
        if not is_plain((compares, then, otherwise), MAX_DEPTH + 3):
            raise InvalidArguments(
                "transaction: its arguments, taken together, are not a plain value, or too large"
            )
        for compare in compares:
            _check_compare(compare)
        return [[_resolve_call(call) for call in branch] for branch in (then, otherwise)]

    def session_ended(self, session: Position, context: Context) -> bool:
        """Delete the ephemeral keys of a session; see `Standard.owned`."""
        self._drop_all(context, self._owned.having(tuple(session), ending_limit(context)), "ended")
        if self._owned.having(tuple(session), 1):
            return True
        self._owned.forget(tuple(session))
        return False

    def due(self) -> int | None:
        """Return the stamp at which the next key expires, or None."""
        due: int | None = self._due.first()
        return due

    def tick(self, context: Context) -> None:
        """Delete the keys that have expired."""
        self._drop_all(context, self._due.until(context.stamp, ending_limit(context)), "expired")

    @query(key=TEXT, default=PLAIN)
    def get(self, key: str, default: Any = None) -> Any:
        """Return a key's value.

        Args:
            key: The key to read.
            default: The value to return if the key does not exist. Defaults to None.
        """
        row = self._rows.get(key)
        return default if row is None else row[0]

    @query(key=TEXT)
    def entry(self, key: str) -> tuple[V, Any, Any, Any, Any] | None:
        """Return a key's value and metadata, or None if the key does not exist.

        Args:
            key: The key to read.

        Returns:
            `(value, version, created, expires, owner)`. `created` is the revision at which the key
            was created, `expires` is its expiration stamp or None, and `owner` is the session that
            owns an ephemeral key or None.
        """
        row: Row | None = self._rows.get(key)
        return row

    @query(key=TEXT)
    def contains(self, key: str) -> bool:
        """Return whether a key exists.

        Args:
            key: The key to look up.
        """
        return key in self._rows

    @query(start=TEXT, end=maybe(TEXT), limit=maybe(POSITIVE), reverse=FLAG)
    def range(
        self,
        start: str = "",
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """Return the entries in a range of keys.

        Args:
            start: The inclusive lower bound. By default, starts with the first key.
            end: The exclusive upper bound. By default, continues through the last key.
            limit: Maximum number of entries to return. By default, there is no limit.
            reverse: Return the entries in descending key order. Defaults to False.

        Returns:
            A list of `(key, value, version)` tuples and a cursor, which is None if there are no
            more entries. To continue, pass the cursor as `start`, or as `end` if `reverse` is set.
        """
        return read_range(self._rows, start, end, limit, reverse)

    @query(prefix=TEXT, limit=maybe(POSITIVE), cursor=maybe(TEXT))
    def prefix(
        self, prefix: str, limit: int | None = None, cursor: str | None = None
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """Return the entries whose keys start with a prefix.

        Args:
            prefix: The prefix to match.
            limit: Maximum number of entries to return. By default, there is no limit.
            cursor: The cursor from the previous call, to continue where it stopped.

        Returns:
            A list of entries and a cursor, as for `range`.
        """
        start = prefix if cursor is None else max(prefix, cursor)
        return self.range(start, prefix_end(prefix), limit)

    @since(Feature.BYTE_PAGES)
    @query(prefix=TEXT, cursor=maybe(TEXT), limit_bytes=POSITIVE)
    def page(
        self, prefix: str = "", cursor: str | None = None, limit_bytes: int = PAGE_BYTES
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """Return a size-limited page of the entries whose keys start with a prefix.

        Args:
            prefix: The prefix to match. By default, matches all keys.
            cursor: The cursor from the previous call, to continue where it stopped.
            limit_bytes: The approximate maximum page size, in bytes. Defaults to 1 MiB. A page has
                at least one entry, if any remain, and at most 1,000.

        Returns:
            A list of entries and a cursor, as for `range`.
        """
        entries, following = self.prefix(prefix, PAGE_ENTRIES, cursor)
        fitting = list(within_bytes(entries, limit_bytes))
        return fitting, following if len(fitting) == len(entries) else entries[len(fitting)][0]

    @query(prefix=TEXT)
    def count(self, prefix: str = "") -> int:
        """Return the number of keys.

        Args:
            prefix: Count only keys that start with this prefix. By default, counts all keys.
        """
        return self._rows.count(prefix, prefix_end(prefix))

    @query()
    def revision(self) -> int:
        """Return the map's revision, which is the number of changes made to it."""
        return self._revision

    def rows(self) -> Pages[str, Row]:
        """Return a copy of the entries."""
        return self._rows.copy()

    def snapshot(self) -> Any:
        """Return the revision and the fields of each key's entry."""
        return self._revision, Frozen(self._rows)

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        revision, entries = snapshot
        self._revision = natural(revision)
        marked = False
        for keys, columns in thaw(entries, 5):
            self._rows.extend(keys, _checked_rows(keys, columns))
            marked = marked or any(column.count(None) < len(keys) for column in columns[3:])
        if marked:
            rows = self._rows
            self._due = KeyIndex((row[3], key) for key, row in rows.items() if row[3] is not None)
            self._owned = SessionKeyIndex(
                (row[4], key) for key, row in rows.items() if row[4] is not None
            )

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

    def _revise(self, context: Context, key: str, row: Row, value: Any) -> None:
        """Change the value, keeping the entry's other fields."""
        version = self._revision + 1
        self._store(key, row, (value, version, row[2], row[3], row[4]))
        context.publish(("put", value, version), key)
        self._finish()

    def _drop(self, context: Context, key: str, row: Row, why: str) -> None:
        self._store(key, row, None)
        context.publish((why, self._revision + 1), key)

    def _drop_all(self, context: Context, keys: list[str], why: str) -> None:
        for key in keys:
            self._drop(context, key, self._rows[key], why)
        if keys:
            self._finish()

    def _finish(self) -> None:
        """Increment the revision after a change. A transaction does so only once, at the end."""
        if self._undo is None:
            self._revision += 1
        else:
            self._changed = True


def _free_range(cut: DeletedRange) -> None:
    """Free the rows of a range that will not be restored."""
    if len(cut.rows) > _BULK_KEYS:
        for large in (cut.rows, cut.due, cut.owned):
            if large is not None:
                release(large)


def _checked_rows(keys: Sequence[Any], columns: list[tuple[Any, ...]]) -> list[Row]:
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


def _check_compare(compare: Any) -> None:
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


def _compare_holds(row: Row | None, field: str, operator: str, operand: Any) -> bool:
    """Return whether `row` (None for a missing key) satisfies a validated condition."""
    if field == "value":
        equal = row is not None and same(row[0], operand)
        return equal is (operator == "==")
    if field == "exists":
        return ((row is not None) is operand) is (operator == "==")
    number = 0 if row is None else row[1] if field == "version" else row[2]
    return _OPERATORS[operator](number, operand)


def _resolve_call(call: Any) -> tuple[Callable[..., Any], bool, tuple[Any, ...]]:
    """Return a transaction call's function, whether it can change the map, and its arguments."""
    if type(call) not in (list, tuple) or not call or type(call[0]) is not str:
        raise InvalidArguments("transaction: a call must be (method, argument, …)")
    name, arguments = call[0], tuple(call[1:])
    method = Map.changes.get(name) or Map.queries.get(name)
    if method is None or name in ("transaction", "page"):
        raise InvalidArguments(f"transaction: {name!r} is not a method that it can call")
    method.check(arguments)
    return method.function, name in Map.changes, arguments


def read_range(
    rows: Pages[str, Row], start: str, end: str | None, limit: int | None, reverse: bool
) -> tuple[list[tuple[str, Any, int]], str | None]:
    """See `Map.range`."""
    remaining = rows.items(start, end, reverse)
    items = [(key, row[0], row[1]) for key, row in first(remaining, limit)]
    following = next(remaining, None)
    if following is None:
        return items, None
    return items, items[-1][0] if reverse else following[0]


def prefix_end(prefix: str) -> str | None:
    """Return the smallest string greater than all strings with this prefix, or None."""
    stem = prefix.rstrip("\U0010ffff")
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None
