"""A state file's SQLite schema and transactions, and statements shared by its readers and writers.

Transactions have three kinds of callers. A citizen's checkpoint changes rows, assigning each change
a new number. The receiver of a copy stores rows and removals under the sender's numbers and leaves
no marks. A purge deletes rows and marks that are no longer needed, which is invisible to readers.

All state tables share one SQLite table, `row`; each key starts with its own table's number. Each
row has a checksum and a monotonically increasing *number*. A replaced row also receives a new
number, so a copy of the file can request everything that changed since the last number it saw (see
`state_copy`). The other SQLite tables are:

- `mark`: a removed row cannot carry a number, so each removal leaves a numbered *mark* (a
  tombstone) with its key range. Marks are purged when no copy needs them anymore.
- `cleared`: deleting a large range all at once would take too long, so the range is only recorded
  here. Reads skip its lower-numbered rows until they have been purged in small steps.
- `head`: a few pieces that describe the rows. The first is the table catalog, and the second is the
  label that pairs the rows with one of the citizen's checkpoints (see `pairing`). This is not the
  head of the state, which is stored in the citizen's own file.
- `numbers`: a single row with the file's `Numbers`.

Each SQLite call releases the GIL and must wait to reacquire it, so each statement reads or writes
many rows.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

import apsw

from paxos_ray.machines.stored.file import Row
from paxos_ray.storage.database import rows_of, value_of
from paxos_ray.storage.file import Damaged

FIRST_COMMIT_BYTES: Final = 32 << 20
"""A file's first transaction is committed in parts of this size.

That transaction writes the whole state, so SQLite's write-ahead log would otherwise grow just as
large. Partial commits are safe because no checkpoint refers to a file that has no head yet.
"""

INSTRUCTIONS_PER_STEP: Final = 100_000
"""The number of SQLite instructions between `on_step` calls during an index build."""

_ABOVE_ALL_NUMBERS: Final = 1 << 62

ROWS_PER_STATEMENT: Final = 1_000
"""The maximum number of rows per statement.

Removing a range also deletes at most this many rows immediately. The rest are purged later.
"""

ID_BYTES: Final = 16
"""The length of a file's ID."""

INDEX: Final = "CREATE UNIQUE INDEX IF NOT EXISTS row_key ON row (key)"
SCHEMA: Final = f"""
CREATE TABLE row (number INTEGER PRIMARY KEY, key BLOB NOT NULL, sum INTEGER, value BLOB);
{INDEX};
CREATE TABLE mark (number INTEGER PRIMARY KEY, start BLOB, stop BLOB);
CREATE TABLE cleared (number INTEGER PRIMARY KEY, start BLOB, stop BLOB);
CREATE TABLE head (place INTEGER PRIMARY KEY, sum INTEGER, content BLOB);
CREATE TABLE numbers (id BLOB, last INTEGER, purged INTEGER, source BLOB, began INTEGER);
"""

IS_LIVE: Final = """NOT EXISTS (SELECT 1 FROM cleared
    WHERE cleared.number > row.number AND start <= key AND key < stop)"""
"""The SQL condition that a row is not in a large range removed after it was written."""

# Returns nothing if the head contains only its terminator. A file's first transaction is committed
# in parts, so its rows may legitimately be ahead of its `Numbers`.
_HIGHEST_NUMBERS: Final = """SELECT (SELECT max(number) FROM row), (SELECT max(number) FROM mark),
    (SELECT max(number) FROM cleared) WHERE (SELECT count(*) FROM head) > 1"""


class Numbers(NamedTuple):
    """The state of a file's row and mark numbering.

    Attributes:
        id: Identifies this numbering. Numbers under different IDs are not comparable.
        last: The highest number assigned to a row or mark.
        purged: Marks up to this number have been deleted. A copy that needs one must start over.
        source: For an unfinished copy, the sender's name and the ID of its file.
        began: The source's `last` number when the copy started.
    """

    id: bytes
    last: int = 0
    purged: int = 0
    source: bytes = b""
    began: int = 0


def new_id() -> bytes:
    """Generate an ID for a file whose numbering is unrelated to any other file's."""
    return os.urandom(ID_BYTES)


def numbers_in(db: apsw.Connection) -> Numbers:
    """Read a file's `Numbers` without checking them."""
    (row,) = db.execute("SELECT * FROM numbers").fetchall()
    return Numbers._make(row)


def checked_numbers_in(db: apsw.Connection, path: Path) -> Numbers:
    """Read and check the `Numbers` of the file at `path`, in `db`'s transaction.

    They have no checksum, so they are compared with the rows and marks instead. If `last` were too
    low, a copy would end early and new rows would overwrite existing ones. Raises `Damaged`.
    """
    rows = rows_of(db, "SELECT * FROM numbers")
    types = [tuple(map(type, row)) for row in rows]
    if types == [(bytes, int, int, bytes, int)]:
        numbers = Numbers(*rows[0])
        highest = db.execute(_HIGHEST_NUMBERS).fetchone() or ()
        if all((number or 0) <= numbers.last for number in (numbers.purged, *highest)):
            return numbers
    raise Damaged(path, "the numbers of its rows are damaged")


def row_checksum(key: bytes, value: bytes) -> int:
    """Compute a row's checksum."""
    return crc32(value, crc32(key))


def piece_checksum(place: int, content: bytes | None) -> int:
    """Compute a head piece's checksum, including its place to reveal missing pieces."""
    return row_checksum(b"%d" % place, content or b"")


def in_statements[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Split rows or keys into batches that each fit in one statement."""
    for start in range(0, len(items), ROWS_PER_STATEMENT):
        yield items[start : start + ROWS_PER_STATEMENT]


def placeholders(amount: int) -> str:
    """Return the SQL placeholders for the given number of parameters."""
    return ", ".join("?" * amount)


class SqliteTransaction:
    """The `Transaction` for a real file, on a connection with an open transaction.

    The caller stores `numbers` and commits. See `SqliteStateFile.transaction`. `commit_part`
    commits the changes so far and begins another transaction.
    """

    def __init__(self, db: apsw.Connection, commit_part: Callable[[], None]) -> None:
        self._db = db
        self._commit_part = commit_part
        self.numbers = numbers_in(db)
        """The file's `Numbers`, which are stored at the end of the transaction."""
        self.cleared: list[int] = []
        """The numbers of the ranges passed to `clear`, in order."""
        self._may_commit_in_parts = value_of(db, "SELECT count(content) FROM head") == 0
        self._uncommitted_bytes = 0

    # -- for checkpoints ----------------------------------------------------------------------

    def clear(self, start: bytes, end: bytes) -> None:
        """Remove a range that may be read again.

        Such reads are slow until the rows are purged, so the range is added to `cleared` to be
        purged first.
        """
        self.drop(start, end)
        self.cleared.append(self.numbers.last)

    def drop(self, start: bytes, end: bytes) -> None:
        """Remove a range that will not be read again, so purging it is not urgent."""
        (number,) = self._new_numbers(1)
        self._insert("mark", [(number, start, end)])
        self.remove(number, start, end)

    def delete(self, keys: Sequence[bytes]) -> None:
        """Remove the rows with these keys."""
        numbered = zip(self._new_numbers(len(keys)), keys, strict=True)
        # A range that ends at the next possible key contains only this key.
        self._insert("mark", [(number, key, key + b"\0") for number, key in numbered])
        for some in in_statements(keys):
            self._db.execute(f"DELETE FROM row WHERE key IN ({placeholders(len(some))})", some)

    def put(self, rows: Sequence[Row]) -> None:
        """Add or replace rows."""
        self.put_numbered(zip(self._new_numbers(len(rows)), rows, strict=True))
        if self._may_commit_in_parts:
            self._uncommitted_bytes += sum(len(key) + len(value) for key, value in rows)
            if self._uncommitted_bytes > FIRST_COMMIT_BYTES:
                self._uncommitted_bytes = 0
                self._commit_part()

    def set_head(self, pieces: Iterable[bytes]) -> None:
        """Replace the head. A null terminator shows readers that no piece is missing."""
        self._db.execute("DELETE FROM head")
        for place, content in enumerate(chain(pieces, [None])):
            self._insert("head", [(place, piece_checksum(place, content), content)])

    # -- for copies ---------------------------------------------------------------------------

    def put_numbered(self, rows: Iterable[tuple[int, Row]]) -> None:
        """Add or replace rows that are already numbered."""
        columns = [(number, key, row_checksum(key, value), value) for number, (key, value) in rows]
        self._insert("row", columns)

    def remove(self, number: int, start: bytes, end: bytes) -> None:
        """Apply a numbered removal without leaving a mark.

        The first rows in the range are deleted immediately. Any others are hidden until they are
        purged.
        """
        rest = self._delete_some(number, start, end)
        if rest is not None:
            self._insert("cleared", [(number, start, end)])

    def empty(self) -> None:
        """Remove everything and start a new numbering."""
        for table in ("row", "mark", "cleared", "head"):
            self._db.execute(f"DELETE FROM {table}")
        self.numbers = Numbers(new_id())

    def drop_index(self) -> None:
        """Drop the key index to speed up inserts.

        Until `build_index` is called, nothing may be read or removed, and no key may be inserted
        twice.
        """
        self._db.execute("DROP INDEX IF EXISTS row_key")

    def build_index(self, folder: Path, on_step: Callable[[], object]) -> None:
        """Build the key index if it does not exist.

        SQLite sorts the keys in temporary files in `folder`. Exceptions from `on_step` propagate.
        """
        errors: list[Exception] = []

        def should_abort() -> bool:
            try:
                on_step()
            except Exception as error:  # noqa: BLE001 - SQLite would swallow it
                errors.append(error)
            return bool(errors)

        self._set_temporary_folder(str(folder))
        self._db.set_progress_handler(should_abort, INSTRUCTIONS_PER_STEP)
        try:
            self._db.execute(INDEX)
        except apsw.Error as error:
            raise errors[0] if errors else error from None
        finally:
            self._db.set_progress_handler(None, 0)
            self._set_temporary_folder("")

    def _set_temporary_folder(self, folder: str) -> None:
        """Set SQLite's process-wide temporary directory.

        The default directory may be small or in memory.
        """
        quoted = folder.replace("'", "''")
        with suppress(apsw.Error, UnicodeError):
            self._db.execute(f"PRAGMA temp_store_directory = '{quoted}'")

    def become_copy(self, sender: str) -> None:
        """Turn a page-level copy of the `sender`'s file into an unfinished row-level copy.

        Later changes can then follow as rows. Only the ID and the marks are specific to the sender.
        """
        last = self.numbers.last
        source = sender.encode() + self.numbers.id
        self._db.execute("DELETE FROM mark")
        self.numbers = Numbers(new_id(), last=last, purged=last, source=source, began=last)

    def end_copy(self) -> None:
        """If the file is a copy, detach it from its source."""
        self.numbers = self.numbers._replace(source=b"", began=0)

    # -- for purges ---------------------------------------------------------------------------

    def purge_rows(self, first: int = 0, last: int = _ABOVE_ALL_NUMBERS) -> bool:
        """Delete some rows in the oldest cleared range numbered `first` through `last`.

        Returns whether there was such a range.
        """
        query = "SELECT * FROM cleared WHERE number BETWEEN ? AND ? ORDER BY number LIMIT 1"
        cleared = self._db.execute(query, (first, last)).fetchone()
        if cleared is None:
            return False
        number, start, end = cleared
        rest = self._delete_some(number, start, end)
        if rest is None:
            self._db.execute("DELETE FROM cleared WHERE number = ?", (number,))
        else:
            self._db.execute("UPDATE cleared SET start = ? WHERE number = ?", (rest, number))
        return True

    def purge_marks(self, needed_after: int | None) -> bool:
        """Delete some of the oldest marks and return whether there were any.

        If `needed_after` is given, marks with higher numbers are kept.
        """
        oldest = "SELECT number FROM mark WHERE number <= ? ORDER BY number LIMIT ?"
        bound = self.numbers.last if needed_after is None else needed_after
        arguments = bound, ROWS_PER_STATEMENT
        last = value_of(self._db, f"SELECT max(number) FROM ({oldest})", arguments)
        if last is None:
            return False
        self._db.execute("DELETE FROM mark WHERE number <= ?", (last,))
        self.numbers = self.numbers._replace(purged=last)
        return True

    def _delete_some(self, number: int, start: bytes, end: bytes) -> bytes | None:
        """Delete a range's first rows, except those written after removal `number`.

        Returns the key at which the rest of the range starts, or None if nothing remains.
        """
        query = "SELECT key FROM row WHERE key >= ? AND key < ? ORDER BY key LIMIT 1 OFFSET ?"
        following = self._db.execute(query, (start, end, ROWS_PER_STATEMENT)).fetchone()
        rest: bytes | None = None if following is None else following[0]
        # The unary plus makes SQLite search by key instead of scanning all lower-numbered rows.
        deletion = "DELETE FROM row WHERE key >= ? AND key < ? AND +number < ?"
        self._db.execute(deletion, (start, end if rest is None else rest, number))
        return rest

    def _new_numbers(self, amount: int) -> range:
        first = self.numbers.last + 1
        self.numbers = self.numbers._replace(last=self.numbers.last + amount)
        return range(first, first + amount)

    def _insert(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        for some in in_statements(rows):
            values = ", ".join([f"({placeholders(len(some[0]))})"] * len(some))
            self._db.execute(f"REPLACE INTO {table} VALUES {values}", [*chain.from_iterable(some)])
