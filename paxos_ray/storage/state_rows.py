"""The SQLite tables of a state file, and the statements that both its readers and writers need.

All tables of the state share the one SQLite table `row`, since each key begins with the number of
its own table. Each row has a checksum, and a *number* that is higher than all before it. A row that
is replaced gets a new number, too. So a copy of the file can ask for all that has changed since the
last number that it has: see `state_copy`. The other SQLite tables are:

- `mark`: a removed row cannot have a number, so each removal leaves a numbered *mark* with its
  range of keys. Marks are purged when no copy needs them any more.
- `cleared`: deleting a large range at once would take too long. So the range is only noted here,
  and reads skip those of its rows that have lower numbers, until these are purged in small steps.
- `head`: a few pieces that describe the rows. The first is the catalogue of the tables, and the
  second the label that pairs the rows with a checkpoint of the citizen: see `pairing`. This is not
  the head of the state, which is in the citizen's own file.
- `numbers`: a single row with the `Numbers` of the file.

Each call of SQLite gives up the GIL, and must then wait to get it back. So rows are read and
written many in one statement.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

import apsw

from paxos_ray.storage.database import rows_of
from paxos_ray.storage.file import Damaged

_T = TypeVar("_T")

ROWS_PER_STATEMENT: Final = 1_000
"""The most rows in one statement, and also the most rows that the removal of a range deletes at
once. The others are purged later."""

ID_BYTES: Final = 16
"""The length of the id of a file."""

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
"""The condition that a row was not removed with a large range after it was written."""

# A file whose head has only its end piece gives no result here. Its first transaction is committed
# in parts, so its rows may rightly have numbers that its `Numbers` do not know yet.
_HIGHEST_NUMBERS: Final = """SELECT (SELECT max(number) FROM row), (SELECT max(number) FROM mark),
    (SELECT max(number) FROM cleared) WHERE (SELECT count(*) FROM head) > 1"""


class Numbers(NamedTuple):
    """How far a file has numbered its rows and marks.

    - `id`: names this numbering. Numbers under different ids cannot be compared.
    - `last`: the highest number that was given to a row or a mark.
    - `purged`: the marks up to this number are deleted. A copy that needs one must begin again.
    - `source`: if the file is an unfinished copy, the name of the sender and the id of its file.
    - `began`: the `last` number of that source at the time when the copy began.
    """

    id: bytes
    last: int = 0
    purged: int = 0
    source: bytes = b""
    began: int = 0


def new_id() -> bytes:
    """The id of a file whose numbers are not those of any other."""
    return os.urandom(ID_BYTES)


def numbers_in(db: apsw.Connection) -> Numbers:
    """The `Numbers` of a file, without a check."""
    (row,) = db.execute("SELECT * FROM numbers").fetchall()
    return Numbers._make(row)


def checked_numbers_in(db: apsw.Connection, path: Path) -> Numbers:
    """The `Numbers` of the file at `path`, in this connection's transaction. Raises `Damaged`.

    They have no checksum, so they are compared with the rows and marks instead. With too low a
    `last`, a copy would end early, and new rows would replace others."""
    rows = rows_of(db, "SELECT * FROM numbers")
    types = [tuple(map(type, row)) for row in rows]
    if types == [(bytes, int, int, bytes, int)]:
        numbers = Numbers(*rows[0])
        highest = db.execute(_HIGHEST_NUMBERS).fetchone() or ()
        if all((number or 0) <= numbers.last for number in (numbers.purged, *highest)):
            return numbers
    raise Damaged(path, "the numbers of its rows are damaged")


def row_checksum(key: bytes, value: bytes) -> int:
    """The checksum of a row."""
    return crc32(value, crc32(key))


def piece_checksum(place: int, content: bytes | None) -> int:
    """The checksum of a piece of the head. It covers the place, and so reveals a missing piece."""
    return row_checksum(b"%d" % place, content or b"")


def in_statements(items: Sequence[_T]) -> Iterator[Sequence[_T]]:
    """Split rows or keys into parts that each fit one statement."""
    for start in range(0, len(items), ROWS_PER_STATEMENT):
        yield items[start : start + ROWS_PER_STATEMENT]


def placeholders(amount: int) -> str:
    """The SQL for this number of parameters."""
    return ", ".join("?" * amount)
