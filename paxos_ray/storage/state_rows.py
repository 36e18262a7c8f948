"""A state file's SQLite schema, and statements shared by its readers and writers.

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
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

import apsw

from paxos_ray.storage.database import rows_of
from paxos_ray.storage.file import Damaged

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
