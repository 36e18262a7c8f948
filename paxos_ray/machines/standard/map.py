"""The replicated map: ordered text keys, versions, expiry in log time, transactions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, cast

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MANY_EVENTS, Context
from paxos_ray.machines.errors import InvalidArguments, WrongValue, island_full
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import ending_limit, first, natural, stamp_after
from paxos_ray.machines.standard.key_index import KeyIndex, SessionKeyIndex
from paxos_ray.machines.standard.map_entries import (
    DeletedRange,
    MapEntries,
    Row,
    UndoStep,
    check_compare,
    checked_rows,
    compare_holds,
    free_range,
)
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.standard.page_limit import PAGE_BYTES, PAGE_ENTRIES, within_bytes
from paxos_ray.machines.values.argument_kinds import (
    FLAG,
    INTEGER,
    NATURAL,
    PLAIN,
    POSITIVE,
    TEXT,
    ArgumentKind,
    V,
    maybe,
)
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.digest import same
from paxos_ray.machines.values.limits import MAX_DEPTH, is_plain
from paxos_ray.machines.values.paged_snapshot import Frozen, thaw
from paxos_ray.machines.values.sizes import check_answer, heft_of

_SEQUENCE = ArgumentKind(
    "a list or a tuple", lambda value: type(value) in (list, tuple), MAX_DEPTH + 2
)

_SMALL_BYTES = 1_024
"""A full island accepts ephemeral entries up to this size, since they serve as locks do. It is part
of `Feature.QUOTA`."""


class Map(MapEntries, Generic[V]):
    """Values by text keys, which are ordered by their code points.

    The map has a *revision*, at first 0. Each call that changes something raises it by 1, and so
    does each group of keys that expire together, or are deleted with a session (at most a thousand
    keys; others follow with the next entries). A key's *version* is the revision of its last
    change. So no two states of a key share a version, even if it was deleted in between; an absent
    key has version 0. `ttl_ms` is a time to live in ms of log time, None for ever. Values are equal
    if they have the same type and Python says so: `True` is not `1`, but `Decimal("1.0")` is
    `Decimal(1)`.

    It publishes these events under the key that changed: `("put", value, version)`, `("deleted",
    version)`, `("expired", version)`, and `("ended", version)` if it was deleted with its session.
    """

    __slots__ = ("_changed", "_revision")

    kind = "map"

    def __init__(self) -> None:
        super().__init__()
        self._revision = 0
        self._changed = False  # whether the present transaction has changed anything

    @change(key=TEXT, value=PLAIN, ttl_ms=maybe(POSITIVE), ephemeral=FLAG)
    def put(
        self,
        context: Context,
        key: str,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int:
        """Set the key's value. Returns its new version. The key's time to live and session are
        replaced, too: an `ephemeral` key is deleted when the session that put it ends."""
        row = self._rows.get(key)
        if not context.may_grow and not (ephemeral and heft_of((key, value)) <= _SMALL_BYTES):
            _refuse_growth(row, value)
        version = self._revision + 1
        created = version if row is None else row[2]
        expires = stamp_after(context, ttl_ms)
        owner = tuple(context.session) if ephemeral else None
        self._store(key, row, (value, version, created, expires, owner))
        context.publish(("put", value, version), key)
        self._finish()
        return version

    @change(key=TEXT, value=PLAIN, ttl_ms=maybe(POSITIVE), ephemeral=FLAG)
    def put_if_absent(
        self,
        context: Context,
        key: str,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int | None:
        """Set the key's value if the key is absent, and return its version. Otherwise return None,
        and change nothing."""
        if key in self._rows:
            return None
        return self.put(context, key, value, ttl_ms, ephemeral)

    @change(key=TEXT, version=NATURAL, value=PLAIN, ttl_ms=maybe(POSITIVE), ephemeral=FLAG)
    def put_if_version(
        self,
        context: Context,
        key: str,
        version: int,
        value: V,
        ttl_ms: Duration | None = None,
        ephemeral: bool = False,
    ) -> int | None:
        """Set the key's value if the key has this version (0: it is absent), and return its new
        version. Otherwise return None, and change nothing."""
        if self._version(key) != version:
            return None
        return self.put(context, key, value, ttl_ms, ephemeral)

    @change(key=TEXT, expected=PLAIN, new=PLAIN)
    def compare_and_set(self, context: Context, key: str, expected: V, new: V) -> bool:
        """Set the value if the key exists and its value is `expected`. Returns whether it was set.
        The time to live and the session stay."""
        row = self._rows.get(key)
        if row is None or not same(row[0], expected):
            return False
        if not context.may_grow:
            _refuse_growth(row, new)
        self._revise(context, key, row, new)
        return True

    @change(key=TEXT, by=INTEGER)
    def increment(self, context: Context, key: str, by: int = 1) -> int:
        """Add `by` to an integer, and return the sum. An absent key counts as 0. The time to live
        and the session stay. Raises `WrongValue` if the value is not an integer."""
        row = self._rows.get(key)
        if row is None:
            self.put(context, key, cast("V", by))
            return by
        if type(row[0]) is not int:
            raise WrongValue(f"the value of {key!r} is not an integer")
        total = row[0] + by
        self._revise(context, key, row, total)
        return total

    @change(key=TEXT, version=maybe(POSITIVE))
    def delete(self, context: Context, key: str, version: int | None = None) -> bool:
        """Delete the key if it has this version (None: any). Returns whether it was deleted."""
        row = self._rows.get(key)
        if row is None or version not in (None, row[1]):
            return False
        self._drop(context, key, row, "deleted")
        self._finish()
        return True

    @change(start=TEXT, end=maybe(TEXT))
    def delete_range(self, context: Context, start: str = "", end: str | None = None) -> int:
        """Delete all keys from `start` on and below `end` (None: to the last). Returns how many."""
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
            free_range(deleted)
        self._finish()
        return count

    @change(prefix=TEXT)
    def delete_prefix(self, context: Context, prefix: str) -> int:
        """Delete all keys that begin with `prefix`. Returns how many."""
        return self.delete_range(context, prefix, prefix_end(prefix))

    @change(key=TEXT, ttl_ms=maybe(POSITIVE))
    def touch(self, context: Context, key: str, ttl_ms: Duration | None = None) -> bool:
        """Let the key expire `ttl_ms` from now (None: never). Returns whether it exists. Its
        version stays, and no event is published."""
        row = self._rows.get(key)
        if row is None:
            return False
        expires = stamp_after(context, ttl_ms)
        self._store(key, row, (row[0], row[1], row[2], expires, row[4]))
        return True

    @change(compares=_SEQUENCE, then=_SEQUENCE, otherwise=_SEQUENCE)
    def transaction(
        self,
        context: Context,
        compares: list[Any] | tuple[Any, ...],
        then: list[Any] | tuple[Any, ...],
        otherwise: list[Any] | tuple[Any, ...] = (),
    ) -> tuple[bool, list[Any]]:
        """Make the calls of `then` if all of `compares` hold, else those of `otherwise`, in order
        and at one revision. Returns whether they held, and the answer to each call.

        A compare is `(key, "value", operator, value)` with `==` or `!=`, `(key, "exists", "==" or
        "!=", flag)`, or `(key, "version" or "created", operator, number)` with any of `==`, `!=`,
        `<`, `<=`, `>`, `>=`. An absent key has version and created 0, and its value is not equal to
        any. A call is `(method, argument, …)` with any method of the map, queries included,
        except `transaction` and `page`. If a call raises, the whole transaction is undone and
        raises the same.
        """
        calls = self.plan(compares, then, otherwise)
        held = all(compare_holds(self._rows.get(compare[0]), *compare[1:]) for compare in compares)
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
                free_range(step)
        if self._changed:
            self._finish()
        return held, answers

    @staticmethod
    def plan(
        compares: list[Any] | tuple[Any, ...],
        then: list[Any] | tuple[Any, ...],
        otherwise: list[Any] | tuple[Any, ...] = (),
    ) -> list[list[tuple[Callable[..., Any], bool, tuple[Any, ...]]]]:
        """Both branches of a transaction: the function of each call, whether it can change
        anything, and its arguments. Raises `InvalidArguments` for malformed ones, whatever the map
        contains."""
        if not is_plain((compares, then, otherwise), MAX_DEPTH + 3):
            raise InvalidArguments(
                "transaction: its arguments, taken together, are not a plain value, or too large"
            )
        for compare in compares:
            check_compare(compare)
        return [[_resolve_call(call) for call in branch] for branch in (then, otherwise)]

    def session_ended(self, session: Position, context: Context) -> bool:
        """Delete the ephemeral keys of a session; see `Standard.owned`."""
        self._drop_all(context, self._owned.having(tuple(session), ending_limit(context)), "ended")
        if self._owned.having(tuple(session), 1):
            return True
        self._owned.forget(tuple(session))
        return False

    def due(self) -> int | None:
        """The stamp at which the next key expires, or None."""
        due: int | None = self._due.first()
        return due

    def tick(self, context: Context) -> None:
        """Delete the keys that have expired."""
        self._drop_all(context, self._due.until(context.stamp, ending_limit(context)), "expired")

    @query(key=TEXT, default=PLAIN)
    def get(self, key: str, default: Any = None) -> Any:
        """The key's value, or `default` if it is absent."""
        row = self._rows.get(key)
        return default if row is None else row[0]

    @query(key=TEXT)
    def entry(self, key: str) -> tuple[V, Any, Any, Any, Any] | None:
        """`(value, version, created, expires, owner)`, see `Row`; None if the key is absent."""
        row: Row | None = self._rows.get(key)
        return row

    @query(key=TEXT)
    def contains(self, key: str) -> bool:
        """Whether the key exists."""
        return key in self._rows

    @query(start=TEXT, end=maybe(TEXT), limit=maybe(POSITIVE), reverse=FLAG)
    def range(
        self,
        start: str = "",
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """`(key, value, version)` of the keys from `start` on and below `end`, at most `limit`, and
        a cursor. If that is None, there are no more; else pass it as `start` (with `reverse` as
        `end`) to get the next ones."""
        return read_range(self._rows, start, end, limit, reverse)

    @query(prefix=TEXT, limit=maybe(POSITIVE), cursor=maybe(TEXT))
    def prefix(
        self, prefix: str, limit: int | None = None, cursor: str | None = None
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """The entries, in the form of `range`, of the keys that begin with `prefix`; `cursor` is
        that of the last answer."""
        start = prefix if cursor is None else max(prefix, cursor)
        return self.range(start, prefix_end(prefix), limit)

    @since(Feature.BYTE_PAGES)
    @query(prefix=TEXT, cursor=maybe(TEXT), limit_bytes=POSITIVE)
    def page(
        self, prefix: str = "", cursor: str | None = None, limit_bytes: int = PAGE_BYTES
    ) -> tuple[list[tuple[str, V, int]], str | None]:
        """The entries whose keys begin with `prefix`: as many as fit into about `limit_bytes`
        bytes: at least one, and at most 1,000."""
        entries, following = self.prefix(prefix, PAGE_ENTRIES, cursor)
        fitting = list(within_bytes(entries, limit_bytes))
        return fitting, following if len(fitting) == len(entries) else entries[len(fitting)][0]

    @query(prefix=TEXT)
    def count(self, prefix: str = "") -> int:
        """The number of keys that begin with `prefix`."""
        return self._rows.count(prefix, prefix_end(prefix))

    @query()
    def revision(self) -> int:
        """The map's revision: the number of its changes."""
        return self._revision

    def rows(self) -> Pages[str, Row]:
        """A copy of the entries."""
        return self._rows.copy()

    def snapshot(self) -> Any:
        """The revision, and the fields of each key's entry."""
        return self._revision, Frozen(self._rows)

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        revision, entries = snapshot
        self._revision = natural(revision)
        marked = False
        for keys, columns in thaw(entries, 5):
            self._rows.extend(keys, checked_rows(keys, columns))
            marked = marked or any(column.count(None) < len(keys) for column in columns[3:])
        if marked:
            rows = self._rows
            self._due = KeyIndex((row[3], key) for key, row in rows.items() if row[3] is not None)
            self._owned = SessionKeyIndex(
                (row[4], key) for key, row in rows.items() if row[4] is not None
            )

    def _revise(self, context: Context, key: str, row: Row, value: Any) -> None:
        """Change the value, and keep all other fields of the entry."""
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
        """Raise the revision after a change. A transaction raises it once, at its end."""
        if self._undo is None:
            self._revision += 1
        else:
            self._changed = True


def _refuse_growth(row: Row | None, value: Any) -> None:
    """Raise `IslandFull` unless the value replaces one that is at least as large."""
    if row is None or heft_of(value) > heft_of(row[0]):
        raise island_full()


def _resolve_call(call: Any) -> tuple[Callable[..., Any], bool, tuple[Any, ...]]:
    """The function of a transaction's call, whether it can change anything, and its arguments."""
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
    """The least text above all that begin with `prefix`; None if there is none."""
    stem = prefix.rstrip("\U0010ffff")
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None
