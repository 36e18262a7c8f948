"""State file transactions. See `state_rows` for numbers, marks and cleared ranges.

Transactions have three kinds of callers. A citizen's checkpoint changes rows, assigning each change
a new number. The receiver of a copy stores rows and removals under the sender's numbers and leaves
no marks. A purge deletes rows and marks that are no longer needed, which is invisible to readers.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final

import apsw

from paxos_ray.machines.stored.file import Row
from paxos_ray.storage import state_rows
from paxos_ray.storage.database import value_of
from paxos_ray.storage.state_rows import (
    INDEX,
    Numbers,
    in_statements,
    new_id,
    numbers_in,
    piece_checksum,
    placeholders,
    row_checksum,
)

FIRST_COMMIT_BYTES: Final = 32 << 20
"""A file's first transaction is committed in parts of this size.

That transaction writes the whole state, so SQLite's write-ahead log would otherwise grow just as
large. Partial commits are safe because no checkpoint refers to a file that has no head yet.
"""

INSTRUCTIONS_PER_STEP: Final = 100_000
"""The number of SQLite instructions between `on_step` calls during an index build."""

_ABOVE_ALL_NUMBERS: Final = 1 << 62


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
        arguments = bound, state_rows.ROWS_PER_STATEMENT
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
        following = self._db.execute(query, (start, end, state_rows.ROWS_PER_STATEMENT)).fetchone()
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
